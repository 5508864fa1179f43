//! The HTTP API under `/api/v1` (docs/protocols/api.md), one module for each subject. A module has the parameters, the
//! responses and the handlers of its routes. Their doc comments become the OpenAPI file, and fields are only ever added.

pub mod acls;
pub mod clients;
pub mod cluster;
pub mod disk;
pub mod events;
pub(crate) mod framework;
pub mod health;
pub mod jobs;
pub mod links;
pub mod nodes;
pub mod quotas;
pub mod readers;
pub mod records;
pub mod schemas;
pub mod session;
pub mod settings;
pub mod state;
pub mod storage;
pub mod tables;
pub mod topics;
pub mod users;

use std::sync::LazyLock;

pub(crate) use framework::calls::Call;
pub use framework::error::{Code, Error, Outcome};
pub use framework::listings::Listings;
pub(crate) use framework::page::{First, Listed};
pub use framework::page::{PAGE_ITEMS_MAX, Page, Paging, Unanswered};
pub(crate) use framework::request::Request;
pub use framework::routes::NoParams;
pub(crate) use framework::routes::Routes;

/// How the paths of the API begin.
pub const PREFIX: &str = "/api/v1";

/// All routes, and all calls between nodes.
pub(crate) static ROUTES: LazyLock<Routes> = LazyLock::new(|| {
    let mut routes = Routes::default();
    session::routes(&mut routes);
    health::routes(&mut routes);
    jobs::routes(&mut routes);
    topics::routes(&mut routes);
    records::routes(&mut routes);
    readers::routes(&mut routes);
    tables::routes(&mut routes);
    links::routes(&mut routes);
    schemas::routes(&mut routes);
    clients::routes(&mut routes);
    nodes::routes(&mut routes);
    cluster::routes(&mut routes);
    storage::routes(&mut routes);
    disk::routes(&mut routes);
    users::routes(&mut routes);
    acls::routes(&mut routes);
    quotas::routes(&mut routes);
    state::routes(&mut routes);
    settings::routes(&mut routes);
    events::routes(&mut routes);
    routes
});
