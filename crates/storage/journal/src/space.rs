//! Disk space: the reserve, reclaiming dead entries, and regrouping live ones.

pub(crate) mod file_list;
pub(crate) mod file_usage;
pub(crate) mod free_space;
pub(crate) mod pace;
pub(crate) mod reclaim;
pub(crate) mod reclaim_policy;
pub(crate) mod reclaim_room;
pub(crate) mod regroup;
pub(crate) mod regroup_build;
pub(crate) mod regroup_plan;
pub(crate) mod regroup_policy;
pub(crate) mod reserve;
pub(crate) mod unused;
