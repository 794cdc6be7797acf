//! Checks a parsed expression, and finds the variables and fields that it reads.

use cel::IdedExpr;
use cel::common::ast::operators::{INDEX, OPT_INDEX, OPT_SELECT};
use cel::common::ast::{CallExpr, EntryExpr, Expr, LiteralValue};

use crate::{Functions, pattern};

/// The depth of an expression's tree. Evaluation is recursive.
const DEPTH: usize = 100;

/// The parts of a JSON value that are read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fields {
    All,
    /// If the value is an object, only these parts of these fields.
    Only(Variables),
    /// If the value is an array, only these parts of each element.
    Each(Box<Fields>),
}

impl Fields {
    /// For a value that only has to exist.
    const NONE: Fields = Fields::Only(Variables(Vec::new()));

    fn add(&mut self, more: Fields) {
        match (&mut *self, more) {
            (Fields::Only(known), Fields::Only(more)) => known.extend(&more),
            (Fields::Each(known), Fields::Each(more)) => known.add(*more),
            (_, more) if more == Fields::NONE => {}
            (known, more) if *known == Fields::NONE => *self = more,
            _ => *self = Fields::All,
        }
    }
}

/// The variables that one or more expressions read, or the fields of an object that they read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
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
        match self.0.iter_mut().find(|(known, _)| known == name) {
            Some((_, known)) => known.add(fields),
            None => self.0.push((name.to_owned(), fields)),
        }
    }
}

/// A variable, and the fields that are selected from it one after another.
pub type Path = Vec<String>;

pub(crate) fn analyse(
    tree: &IdedExpr,
    functions: &Functions,
) -> Result<(Variables, Vec<Path>), String> {
    let (bound, variables, paths) = Default::default();
    let mut analysis = Analysis { functions, bound, variables, paths };
    analysis.visit(tree, 0)?;
    Ok((analysis.variables, analysis.paths))
}

/// The operand and the field of `a.b`, `a.?b`, `a["b"]` or `a[?"b"]`.
fn selection(node: &IdedExpr) -> Option<(&IdedExpr, &str)> {
    match &node.expr {
        Expr::Select(select) => Some((&select.operand, &select.field)),
        Expr::Call(call) if [INDEX, OPT_INDEX, OPT_SELECT].contains(&call.func_name.as_str()) => {
            let [operand, field] = &call.args[..] else { return None };
            let Expr::Literal(LiteralValue::String(field)) = &field.expr else { return None };
            Some((operand, field.inner()))
        }
        _ => None,
    }
}

struct Analysis<'a> {
    functions: &'a Functions,
    /// The variables of the enclosing macros, such as `x` in `list.all(x, x > 0)`.
    bound: Vec<(&'a str, Fields)>,
    variables: Variables,
    paths: Vec<Path>,
}

impl<'a> Analysis<'a> {
    fn visit(&mut self, node: &'a IdedExpr, depth: usize) -> Result<(), String> {
        self.visit_for(node, Fields::All, depth)
    }

    /// `read` is what the parent reads of the node's value.
    fn visit_for(&mut self, node: &'a IdedExpr, read: Fields, depth: usize) -> Result<(), String> {
        if depth > DEPTH {
            return Err(format!("an expression is nested at most {DEPTH} levels deep"));
        }
        let depth = depth + 1;
        self.paths.extend(self.path(node));
        match &node.expr {
            Expr::Unspecified | Expr::Literal(_) => {}
            Expr::Ident(name) => self.read(name, read),
            Expr::Select(select) => {
                let field = (select.field.clone(), if select.test { Fields::NONE } else { read });
                self.visit_for(&select.operand, Fields::Only(Variables(vec![field])), depth)?;
            }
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
                self.visit(&each.accu_init, depth)?;
                let outer = self.bound.len();
                let names = [&each.iter_var, &each.accu_var].into_iter().chain(&each.iter_var2);
                self.bound.extend(names.map(|name| (name.as_str(), Fields::NONE)));
                for part in [&each.loop_cond, &each.loop_step, &each.result] {
                    self.visit(part, depth)?;
                }
                let read = match (self.bound.drain(outer..).next(), &each.iter_var2) {
                    (Some((_, element)), None) => Fields::Each(Box::new(element)),
                    _ => Fields::All,
                };
                self.visit_for(&each.iter_range, read, depth)?;
            }
        }
        Ok(())
    }

    fn path(&self, mut node: &IdedExpr) -> Option<Path> {
        let mut path = Vec::new();
        while let Some((operand, field)) = selection(node) {
            path.push(field.to_owned());
            node = operand;
        }
        let Expr::Ident(name) = &node.expr else { return None };
        if self.bound.iter().any(|(bound, _)| bound == name) {
            return None;
        }
        path.push(name.trim_start_matches('.').to_owned());
        path.reverse();
        Some(path)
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
        match self.bound.iter_mut().rfind(|(bound, _)| *bound == name) {
            Some((_, known)) => known.add(fields),
            // A leading dot skips the variables of macros.
            None => self.variables.add(name.trim_start_matches('.'), fields),
        }
    }
}
