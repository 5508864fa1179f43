//! The admin operations, one file for each subject. A file has the parameters, the response and the code of its
//! operations, and lists their paths in its `routes`. Fields of responses are only ever added.

pub(crate) mod cluster;
pub(crate) mod cost;
pub(crate) mod explain;
mod health;
pub(crate) mod metrics;
pub(crate) mod moves;
pub(crate) mod space;
pub(crate) mod verify;

use crate::routes::Routes;

pub(crate) fn all() -> Routes {
    [
        health::routes,
        metrics::routes,
        explain::routes,
        space::routes,
        cost::routes,
        cluster::routes,
        moves::routes,
        verify::routes,
    ]
    .into_iter()
    .fold(Routes::default(), |routes, add| add(routes))
}
