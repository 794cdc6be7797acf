//! Checks a parsed expression, and finds the variables and fields that it reads.

use cel::IdedExpr;
use cel::common::ast::{CallExpr, EntryExpr, Expr, LiteralValue};

use crate::{Functions, pattern};

/// The depth of an expression's tree. Evaluation is recursive.
const DEPTH: usize = 100;

/// The parts of a JSON value that are read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fields {
    All,
    /// If the value is an object, only these top-level fields.
    Only(Vec<String>),
}

/// The variables that one or more expressions read.
#[derive(Debug, Default)]
pub struct Variables(Vec<(String, Fields)>);

impl Variables {
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &Fields)> {
        self.0.iter().map(|(name, fields)| (name.as_str(), fields))
    }

    /// `None` if the variable is not read.
    pub fn get(&self, name: &str) -> Option<&Fields> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, fields)| fields)
    }

    pub fn extend(&mut self, other: &Variables) {
        for (name, fields) in &other.0 {
            self.add(name, fields.clone());
        }
    }

    fn add(&mut self, name: &str, fields: Fields) {
        match (self.0.iter_mut().find(|(known, _)| known == name), fields) {
            (None, fields) => self.0.push((name.to_owned(), fields)),
            (Some((_, Fields::Only(known))), Fields::Only(more)) => known.extend(more),
            (Some((_, known)), _) => *known = Fields::All,
        }
    }
}

pub(crate) fn analyse(tree: &IdedExpr, functions: &Functions) -> Result<Variables, String> {
    let mut analysis = Analysis { functions, bound: Vec::new(), variables: Variables::default() };
    analysis.visit(tree, 0)?;
    Ok(analysis.variables)
}

struct Analysis<'a> {
    functions: &'a Functions,
    /// The variables of the enclosing macros, such as `x` in `list.all(x, x > 0)`.
    bound: Vec<&'a str>,
    variables: Variables,
}

impl<'a> Analysis<'a> {
    fn visit(&mut self, node: &'a IdedExpr, depth: usize) -> Result<(), String> {
        if depth > DEPTH {
            return Err(format!("an expression is nested at most {DEPTH} levels deep"));
        }
        let depth = depth + 1;
        match &node.expr {
            Expr::Unspecified | Expr::Literal(_) => {}
            Expr::Ident(name) => self.read(name, Fields::All),
            Expr::Select(select) => match &select.operand.expr {
                Expr::Ident(name) => self.read(name, Fields::Only(vec![select.field.clone()])),
                _ => self.visit(&select.operand, depth)?,
            },
            Expr::Call(call) => self.visit_call(call, depth)?,
            Expr::List(list) => list.elements.iter().try_for_each(|it| self.visit(it, depth))?,
            Expr::Map(map) => {
                for entry in &map.entries {
                    if let EntryExpr::MapEntry(entry) = &entry.expr {
                        self.visit(&entry.key, depth)?;
                        self.visit(&entry.value, depth)?;
                    }
                }
            }
            Expr::Struct(message) => return Err(format!("unknown type `{}`", message.type_name)),
            Expr::Comprehension(each) => {
                self.visit(&each.iter_range, depth)?;
                self.visit(&each.accu_init, depth)?;
                let outer = self.bound.len();
                self.bound.extend([each.iter_var.as_str(), each.accu_var.as_str()]);
                self.bound.extend(each.iter_var2.as_deref());
                for part in [&each.loop_cond, &each.loop_step, &each.result] {
                    self.visit(part, depth)?;
                }
                self.bound.truncate(outer);
            }
        }
        Ok(())
    }

    fn visit_call(&mut self, call: &'a CallExpr, depth: usize) -> Result<(), String> {
        let name = &call.func_name;
        let is_in_namespace = call.target.as_ref().is_some_and(|target| {
            matches!(&target.expr, Expr::Ident(space)
                if self.functions.declares(&format!("{space}.{name}")))
        });
        if !is_in_namespace {
            let is_operator = !name.starts_with(|first: char| first.is_ascii_alphabetic());
            if !is_operator && !self.functions.declares(name) {
                return Err(format!("unknown function `{name}`"));
            }
            call.target.iter().try_for_each(|target| self.visit(target, depth))?;
        }
        if name == "matches" {
            match call.args.last().map(|pattern| &pattern.expr) {
                Some(Expr::Literal(LiteralValue::String(text))) => pattern::register(text.inner())?,
                _ => return Err("the pattern of `matches` must be a string literal".to_owned()),
            }
        }
        call.args.iter().try_for_each(|argument| self.visit(argument, depth))
    }

    fn read(&mut self, name: &str, fields: Fields) {
        if !self.bound.contains(&name) {
            // A leading dot skips the variables of macros.
            self.variables.add(name.trim_start_matches('.'), fields);
        }
    }
}
