//! The `user`, `role` and `auth` commands, with etcdctl's names.

use anyhow::{Result, ensure};
use clap::{Subcommand, ValueEnum};
use quorate_client::Keys;
use quorate_proto::authpb::{Permission, UserAddOptions, permission};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use serde_json::{Value, json};

use crate::changes::text::printable;
use crate::invocation::Invocation;
use crate::options::KeyArgs;
use crate::output::base64;
use crate::password;
use crate::usage::UsageError;

const ROOT: &str = "root";

/// Calls a method of the Auth service through `call_read` or `call_write`.
macro_rules! call {
    ($invocation:expr, $kind:ident, $method:ident, $request:expr) => {{
        let request = &$request;
        let client = $invocation.client().await?;
        client.$kind(|via| async { AuthClient::new(via).$method(Clone::clone(request)).await }).await?
    }};
}

#[derive(Subcommand, Debug)]
pub(crate) enum UserCommand {
    /// Create a user. The password is read from the terminal or from standard input
    Add {
        name: String,
        /// Create a user that logs in only with a certificate
        #[arg(long)]
        no_password: bool,
        /// Allow a colon in NAME. Otherwise such a name is refused, because it may be meant as NAME:PASSWORD
        #[arg(long)]
        literal_name: bool,
    },
    /// Change a user's password, which is read from the terminal or from standard input
    Passwd { name: String },
    /// Delete a user
    Delete { name: String },
    /// Print a user's roles
    Get { name: String },
    /// Print the names of all users
    List,
    /// Give a role to a user
    GrantRole { name: String, role: String },
    /// Take a role from a user
    RevokeRole { name: String, role: String },
}

#[derive(ValueEnum, Clone, Copy, Debug)]
pub(crate) enum GrantedAccess {
    Read,
    Write,
    Readwrite,
}

#[derive(Subcommand, Debug)]
pub(crate) enum RoleCommand {
    /// Create a role without permissions
    Add { name: String },
    /// Delete a role
    Delete { name: String },
    /// Print a role's permissions
    Get { name: String },
    /// Print the names of all roles
    List,
    /// Allow a role to access a key or a range of keys
    GrantPermission {
        name: String,
        #[arg(ignore_case = true)]
        access: GrantedAccess,
        #[command(flatten)]
        keys: KeyArgs,
    },
    /// Remove the permission that was granted for exactly these keys
    RevokePermission {
        name: String,
        #[command(flatten)]
        keys: KeyArgs,
    },
}

#[derive(Subcommand, Debug)]
pub(crate) enum AuthenticationCommand {
    /// Require a login. The user root must exist, and gets the role root
    Enable,
    /// Give every client full access
    Disable,
    /// Print whether a login is required
    Status,
}

fn print_names(invocation: &Invocation, field: &str, names: &[String]) -> Result<()> {
    invocation.print(names.iter().map(|name| printable(name.as_bytes())), json!({field: names}))
}

impl UserCommand {
    pub async fn run(self, invocation: &Invocation) -> Result<()> {
        match self {
            UserCommand::Add { name, no_password, literal_name } => {
                // The message must not repeat the name, which may contain a password.
                ensure!(
                    no_password || literal_name || !name.contains(':'),
                    UsageError::new(
                        "NAME contains a colon, but NAME:PASSWORD is not supported: give only the name, and type the password or pass \
                         it on standard input. If the colon is part of the name, pass --literal-name"
                    )
                );
                let password = if no_password { String::new() } else { password::choose(&name)? };
                let options = Some(UserAddOptions { no_password });
                call!(
                    invocation,
                    call_write,
                    user_add,
                    pb::AuthUserAddRequest { name, password, options, ..Default::default() }
                );
            }
            UserCommand::Passwd { name } => {
                let request = pb::AuthUserChangePasswordRequest {
                    password: password::choose(&name)?,
                    name,
                    ..Default::default()
                };
                call!(invocation, call_write, user_change_password, request);
            }
            UserCommand::Delete { name } => {
                call!(invocation, call_write, user_delete, pb::AuthUserDeleteRequest { name });
            }
            UserCommand::GrantRole { name, role } => {
                call!(invocation, call_write, user_grant_role, pb::AuthUserGrantRoleRequest { user: name, role });
            }
            UserCommand::RevokeRole { name, role } => {
                call!(invocation, call_write, user_revoke_role, pb::AuthUserRevokeRoleRequest { name, role });
            }
            UserCommand::Get { name } => {
                let user = call!(invocation, call_read, user_get, pb::AuthUserGetRequest { name });
                return print_names(invocation, "roles", &user.roles);
            }
            UserCommand::List => {
                let all = call!(invocation, call_read, user_list, pb::AuthUserListRequest {});
                return print_names(invocation, "users", &all.users);
            }
        }
        invocation.print(["OK"], json!({}))
    }
}

fn print_permissions(invocation: &Invocation, permissions: &[Permission]) -> Result<()> {
    let access = |one: &Permission| one.perm_type().as_str_name().to_lowercase();
    let line = |one: &Permission| {
        let extent = match &one.range_end[..] {
            [] => String::new(),
            [0] => " --from-key".to_owned(),
            end if *end == Keys::prefix(&one.key).range_end => " --prefix".to_owned(),
            end => format!(" {}", printable(end)),
        };
        format!("{} {}{extent}", access(one), printable(&one.key))
    };
    let object =
        |one: &Permission| json!({"access": access(one), "key": base64(&one.key), "range_end": base64(&one.range_end)});
    invocation
        .print(permissions.iter().map(line), json!({"permissions": permissions.iter().map(object).collect::<Value>()}))
}

impl RoleCommand {
    pub async fn run(self, invocation: &Invocation) -> Result<()> {
        match self {
            RoleCommand::Add { name } => {
                call!(invocation, call_write, role_add, pb::AuthRoleAddRequest { name });
            }
            RoleCommand::Delete { name } => {
                call!(invocation, call_write, role_delete, pb::AuthRoleDeleteRequest { role: name });
            }
            RoleCommand::GrantPermission { name, access, keys } => {
                keys.warn_of_pattern();
                let Keys { key, range_end } = keys.keys();
                let kind = match access {
                    GrantedAccess::Read => permission::Type::Read,
                    GrantedAccess::Write => permission::Type::Write,
                    GrantedAccess::Readwrite => permission::Type::Readwrite,
                };
                let perm = Some(Permission { perm_type: kind.into(), key, range_end });
                call!(invocation, call_write, role_grant_permission, pb::AuthRoleGrantPermissionRequest { name, perm });
            }
            RoleCommand::RevokePermission { name, keys } => {
                let Keys { key, range_end } = keys.keys();
                let request = pb::AuthRoleRevokePermissionRequest { role: name, key, range_end };
                call!(invocation, call_write, role_revoke_permission, request);
            }
            RoleCommand::Get { name } => {
                let role = call!(invocation, call_read, role_get, pb::AuthRoleGetRequest { role: name });
                return print_permissions(invocation, &role.perm);
            }
            RoleCommand::List => {
                let all = call!(invocation, call_read, role_list, pb::AuthRoleListRequest {});
                return print_names(invocation, "roles", &all.roles);
            }
        }
        invocation.print(["OK"], json!({}))
    }
}

/// As in etcdctl, the user root gets the role root if it lacks that role.
async fn enable(invocation: &Invocation) -> Result<()> {
    let client = invocation.client().await?;
    match client.call_write(|via| async { AuthClient::new(via).auth_enable(pb::AuthEnableRequest {}).await }).await {
        Err(error) if error.message().contains("root user does not have root role") => {}
        Err(error) if error.message().contains("root user does not exist") => {
            return Err(anyhow::Error::new(error).context("run `quoratectl user add root` first"));
        }
        result => return Ok(result.map(drop)?),
    }
    if !call!(invocation, call_read, role_list, pb::AuthRoleListRequest {}).roles.iter().any(|role| role == ROOT) {
        call!(invocation, call_write, role_add, pb::AuthRoleAddRequest { name: ROOT.to_owned() });
    }
    call!(
        invocation,
        call_write,
        user_grant_role,
        pb::AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() }
    );
    call!(invocation, call_write, auth_enable, pb::AuthEnableRequest {});
    Ok(())
}

impl AuthenticationCommand {
    pub async fn run(self, invocation: &Invocation) -> Result<()> {
        let enabled = match self {
            AuthenticationCommand::Enable => {
                enable(invocation).await?;
                true
            }
            AuthenticationCommand::Disable => {
                call!(invocation, call_write, auth_disable, pb::AuthDisableRequest {});
                false
            }
            AuthenticationCommand::Status => {
                call!(invocation, call_read, auth_status, pb::AuthStatusRequest {}).enabled
            }
        };
        invocation.print([if enabled { "enabled" } else { "disabled" }], json!({"enabled": enabled}))
    }
}
