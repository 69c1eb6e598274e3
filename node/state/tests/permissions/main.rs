//! Permission checks and the management of users and roles.
//!
//! These tests are in a separate binary, because mutation testing builds and runs them for every mutant.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

#[path = "../integration/access.rs"]
mod access;
mod checks;
mod lease_owners;
mod management;

use quorate_state::auth::{KeyPermission, PasswordHash};
use quorate_state::{AuthCommand, Caller, ClusterVersion, Command, KeyAccess, KeyRange, Machine, Response, StateError};

fn apply(machine: &mut Machine, command: Command) -> Result<Response, StateError> {
    machine.apply(machine.applied_index() + 1, 1, Some(&command)).outcome
}

fn administer(machine: &mut Machine, command: Command) -> Result<Response, StateError> {
    apply(machine, command.on_behalf_of(Caller::System))
}

fn manage(machine: &mut Machine, commands: &[AuthCommand]) {
    for command in commands {
        administer(machine, Command::Auth(command.clone())).unwrap();
    }
}

fn add_user(name: &str) -> AuthCommand {
    AuthCommand::AddUser { user: name.to_owned().into(), password: Some(PasswordHash("hash".into())) }
}

fn add_role(name: &str) -> AuthCommand {
    AuthCommand::AddRole { role: name.to_owned().into() }
}

fn grant_role(user: &'static str, role: &'static str) -> AuthCommand {
    AuthCommand::GrantRole { user: user.into(), role: role.into() }
}

fn grant(role: &'static str, access: KeyAccess, range: KeyRange) -> AuthCommand {
    AuthCommand::GrantPermission { role: role.into(), permission: KeyPermission { access, range } }
}

fn certificate(user: &'static str) -> Caller {
    Caller::Certificate { user: user.into() }
}

fn without_users() -> Machine {
    let mut machine = Machine::new();
    apply(&mut machine, Command::ClusterVersion(ClusterVersion::SUPPORTED)).unwrap();
    machine
}

/// Returns a machine with authentication enabled. The user `app` has the role `app`, which may read `r/`, write `w/`,
/// and do both in `rw/`.
fn secured() -> Machine {
    let mut machine = without_users();
    let commands = [
        add_role("app"),
        grant("app", KeyAccess::Read, KeyRange::prefix("r/")),
        grant("app", KeyAccess::Write, KeyRange::prefix("w/")),
        grant("app", KeyAccess::ReadWrite, KeyRange::prefix("rw/")),
        add_user("app"),
        grant_role("app", "app"),
        add_user("root"),
        grant_role("root", "root"),
        AuthCommand::Enable,
    ];
    manage(&mut machine, &commands);
    machine
}
