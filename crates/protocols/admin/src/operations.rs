//! The operations outside `/api/v1`, one file for each subject. A file has the parameters, the response and the code of its
//! operations, and their definitions. Fields of responses are only ever added.

pub mod cluster;
pub mod cost;
pub mod explain;
pub mod health;
pub(crate) mod metrics;
pub mod moves;
pub mod space;
pub mod verify;

use std::sync::LazyLock;

use crate::routes::Routes;

/// All of them.
pub(crate) static ROUTES: LazyLock<Routes> = LazyLock::new(|| {
    let mut routes = Routes::default();
    health::routes(&mut routes);
    metrics::routes(&mut routes);
    explain::routes(&mut routes);
    space::routes(&mut routes);
    cost::routes(&mut routes);
    cluster::routes(&mut routes);
    moves::routes(&mut routes);
    verify::routes(&mut routes);
    routes
});
