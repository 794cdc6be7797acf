//! `module deploy` and `module install`: upload and activate a project or a standard module.

use bytes::Bytes;
use instar_config::logging::shell_word;
use instar_library::{LIBRARY, Shipped};
use proto::instar::v1 as pb;

use super::instance;
use super::project::Project;
use super::rollout::Activation;
use crate::command_line::Invocation;
use crate::commands::machine::component::read_module;
use crate::commands::support::progress::connect_for_long_request;
use crate::failure::Failure;
use crate::output::{Format, Object, Reply, array, line};

/// The standard modules that keep all their data in private rows, and so work without a grant.
const WITHOUT_KEYS: [&str; 2] = ["queue", "rate-limit"];

/// Deploys the project in the current directory, or a file that is already built.
pub async fn deploy(mut invocation: Invocation) -> Result<(), Failure> {
    let activation = Activation::read(&invocation)?;
    let name = instance::name(&invocation)?;
    let component = match invocation.arguments.as_slice() {
        [] => read_module(&Project::in_current_dir()?.build()?)?,
        [file] => read_module(file)?,
        _ => return Err(Failure::arguments("module deploy command accepts 1 argument, a file")),
    };
    let (name, modules) = roll_out(&mut invocation, &activation, &component, name).await?;
    if has_no_grant(&modules, &name) {
        err_line!("note: {name} is granted no keys; if it needs some, add --grant PREFIX");
    }
    Ok(())
}

/// Installs, upgrades or reconfigures a standard module. Without a name, lists them.
pub async fn install(mut invocation: Invocation) -> Result<(), Failure> {
    let shipped = match invocation.arguments.as_slice() {
        [] => return list_library(&invocation),
        [name] => find(name)?,
        _ => return Err(Failure::arguments("module install command accepts 1 argument, a name")),
    };
    let activation = Activation::read(&invocation)?;
    let name = instance::name(&invocation)?.filter(|name| name != shipped.name);
    if let Some(other) = LIBRARY.iter().find(|other| name.as_deref() == Some(other.name)) {
        let message = format!("--as {} would replace the standard module of that name", other.name);
        return Err(Failure::arguments(message));
    }
    let flag = name.as_ref().map(|name| format!(" --as {}", shell_word(name))).unwrap_or_default();
    let component = Bytes::from_static(shipped.component);
    let (name, modules) = roll_out(&mut invocation, &activation, &component, name).await?;
    if has_no_grant(&modules, &name) && !WITHOUT_KEYS.contains(&shipped.name) {
        err_line!(
            "warning: {name} is granted no keys, so it cannot do anything yet: run `instarctl \
             module install {}{flag} --grant PREFIX`",
            shipped.name
        );
    }
    Ok(())
}

async fn roll_out(
    invocation: &mut Invocation,
    activation: &Activation,
    component: &Bytes,
    name: Option<String>,
) -> Result<(String, pb::Modules), Failure> {
    let (client, output) = connect_for_long_request(invocation).await?;
    let (name, modules) = activation.deploy(&client, &output, component, name.as_deref()).await?;
    output.print(&Reply::Modules(modules.clone()))?;
    Ok((name, modules))
}

fn has_no_grant(modules: &pb::Modules, name: &str) -> bool {
    modules.modules.iter().any(|module| module.name == name && module.grants.is_empty())
}

fn find(name: &str) -> Result<&'static Shipped, Failure> {
    instar_library::find(name).ok_or_else(|| {
        let names: Vec<_> = LIBRARY.iter().map(|shipped| shipped.name).collect();
        let hint = format!("choose from {}; for your own, use `module deploy`", names.join(", "));
        Failure::arguments(format!("there is no standard module {name:?}")).with_hint(hint)
    })
}

fn list_library(invocation: &Invocation) -> Result<(), Failure> {
    if Format::parse(&invocation.text("write-out"))? == Format::Json {
        let object = |shipped: &Shipped| {
            Object::new().quoted("name", shipped.name).quoted("summary", shipped.summary).end()
        };
        return line(array(LIBRARY.iter().map(object).collect()));
    }
    let width = LIBRARY.iter().map(|shipped| shipped.name.len()).max().unwrap_or_default();
    for Shipped { name, summary, .. } in LIBRARY {
        line(format!("{name:width$}  {summary}"))?;
    }
    line("Next: instarctl module install NAME --grant PREFIX [--config FILE]")
}
