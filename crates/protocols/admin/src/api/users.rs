//! Users with passwords. They are the same for all protocols.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::{Change, Credential, Mechanism};

use super::{Error, Page, Paging, Request, Routes};

/// Characters of a password.
pub(super) const PASSWORD_CHARS_MAX: usize = 512;

operations! {
    /// List the users, but for that of access.admin_file
    LIST_USERS: "GET /api/v1/users", [Describe on Cluster],
        list(List) -> Page<User>;
    /// Add a user, or change a password
    SET_PASSWORD: "PUT /api/v1/users/{user}", [Alter on Cluster].changes(),
        put(Name, Password) -> User;
    /// Remove a user; its ACLs and connections stay
    DELETE_USER: "DELETE /api/v1/users/{user}", [Alter on Cluster].changes(),
        delete(Delete) -> User;
}

/// A user.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct User {
    /// Its name.
    pub user: String,
    /// The SCRAM mechanisms that it has a password for.
    pub mechanisms: Vec<String>,
}

#[derive(Deserialize, JsonSchema)]
struct List {
    /// Only users whose names contain this.
    #[serde(default)]
    search: String,
    #[serde(flatten)]
    paging: Paging,
}

#[derive(Deserialize, JsonSchema)]
struct Name {
    /// The user's name.
    user: String,
}

#[derive(Deserialize, JsonSchema)]
struct Password {
    /// The password.
    #[schemars(length(min = 1, max = PASSWORD_CHARS_MAX), extend("writeOnly" = true))]
    password: String,
}

#[derive(Deserialize, JsonSchema)]
struct Delete {
    /// The user's name.
    user: String,
    /// Only say what would be removed.
    #[serde(default)]
    dry_run: bool,
}

fn user<'a>(name: &str, mechanisms: impl Iterator<Item = &'a Mechanism>) -> User {
    User { user: name.to_owned(), mechanisms: mechanisms.map(|it| it.name().to_owned()).collect() }
}

fn list(request: &Request, List { search, paging }: List) -> Result<Page<User>, Error> {
    let state = request.backend.access.state();
    let found = state.users.iter().filter(|(name, _)| name.contains(&search));
    Ok(paging.page(found.collect(), Vec::new())?.map(|(name, its)| user(name, its.keys())))
}

fn put(
    request: &Request,
    Name { user: name }: Name,
    Password { password }: Password,
) -> Result<User, Error> {
    if request.backend.access.is_admin(&name) {
        return Err(Error::conflict(format!(
            "{name:?} is the user of access.admin_file; change that file"
        )));
    }
    let entropy = &*request.backend.catalog.environment().entropy;
    let add = |it| Change::AddCredential(name.clone(), Credential::new(it, &password, entropy));
    request.change_access(Mechanism::ALL.map(add).into())?;
    Ok(user(&name, Mechanism::ALL.iter()))
}

fn delete(request: &Request, Delete { user: name, dry_run }: Delete) -> Result<User, Error> {
    let access = &request.backend.access;
    // Another node may have added it a moment ago.
    access.read().map_err(Error::unavailable)?;
    let mechanisms = access.state().users.get(&name).map(|its| Vec::from_iter(its.keys().copied()));
    let mechanisms = mechanisms.ok_or_else(|| {
        Error::not_found(format!("there is no user {name:?}; `thetis user list` shows all"))
    })?;
    if !dry_run {
        let remove = |it: &Mechanism| Change::RemoveCredential(name.clone(), *it);
        request.change_access(mechanisms.iter().map(remove).collect())?;
    }
    Ok(user(&name, mechanisms.iter()))
}
