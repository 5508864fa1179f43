//! Opens the users and ACLs as the settings say. All services share them.

pub(crate) mod console;
mod mapping;
mod provider;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use thetis_access::{Access, Pattern, Permission, RESCUED_SUFFIX, Resource, Rule};
use thetis_catalog::{Environment, Level, OPEN_TO_ALL, topic_of_name};
use thetis_cluster::Cluster;
use thetis_input::secret;
use thetis_meta::MetaError;
use thetis_types::map_of;

use crate::Error;
use crate::config::settings::Settings;
use crate::login::Login;
use crate::reload::Reloads;
use crate::startup::Startup;
use crate::storage::Storage;
use crate::supervisor::Tasks;

/// The users and ACLs of an opened directory, or of its cluster. Blocks.
pub(crate) fn open(
    storage: &Storage,
    settings: &Settings,
    reloads: &Reloads,
    startup: &Startup,
    tasks: &mut Tasks,
) -> Result<Arc<Access>, Error> {
    let opened = Arc::new(OnceLock::new());
    let admin = admin(settings, reloads, opened.clone())?;
    let catalog = storage.catalog();
    let Environment { meta, entropy, clock, .. } = catalog.environment();
    let issuer = provider::issuer(settings, clock.clone(), reloads, tasks)?;
    let admin = admin.map(|it| (it.user, it.password));
    let viewed = Arc::downgrade(catalog);
    let has_old_nodes =
        move || viewed.upgrade().is_some_and(|it| it.view().level < Level::SHARED_ACKS);
    let named = Arc::downgrade(catalog);
    let topic_of = move |name: &str| {
        let catalog = named.upgrade()?;
        topic_of_name(name, |it| catalog.get(it).is_some())
    };
    let standing = storage.clustered().map(|it| it.cluster().standing.clone());
    let open = || {
        Access::open(
            meta.clone(),
            entropy.clone(),
            thetis_access::Settings {
                admin: admin.clone(),
                issuer: issuer.clone(),
                super_users: settings.access_super_users.0.clone(),
                proxies: settings.pulsar_proxy_roles.0.clone(),
                obeys_rules: settings.access_enforce_acls,
                allows_without_rules: settings.access_allow_without_acls,
                links_share_groups: settings.access_links_share_groups,
                has_old_nodes: Some(Arc::new(has_old_nodes.clone())),
                currency: standing.clone().map(|it| Arc::new(move || it.currency()) as _),
                topic_of: Some(Arc::new(topic_of.clone())),
            },
        )
    };
    let is_retryable = |error: &MetaError| storage.is_worth_waiting(error.kind());
    let access = startup.retry("the users and ACLs", is_retryable, open)?;
    opened.get_or_init(|| Arc::downgrade(&access));
    let principals = [&settings.access_super_users, &settings.pulsar_proxy_roles];
    for name in principals.into_iter().flat_map(|it| &it.0).filter(|name| is_like_list(name)) {
        tracing::warn!("{name:?} is treated as one name; write several as User:alice;User:bob");
    }
    let authenticates =
        [settings.kafka_authenticate, settings.text_authenticate, settings.admin_authenticate];
    if authenticates.contains(&true) && !access.has_users() {
        tracing::warn!("no client can log in, since there is no user: set access.admin_file");
    }
    if let Some(clustered) = storage.clustered() {
        follow_other_nodes(&access, clustered.cluster())?;
    }
    Ok(access)
}

fn follow_other_nodes(access: &Arc<Access>, cluster: &Cluster) -> Result<(), Error> {
    let (catalog, standing) = (cluster.catalog(), cluster.standing.clone());
    access.follow();
    cluster.start_watching_outages().map_err(|it| Error::failed(it.to_string()))?;
    let missing = Arc::downgrade(access);
    standing.catch_up_with(move || missing.upgrade().map_or(Ok(()), |it| it.read()));
    let (here, follower) = (Arc::downgrade(catalog), Arc::downgrade(access));
    let prefix = access.announce_with(move |keys| {
        here.upgrade().iter().for_each(|it| it.announcements.send(keys))
    });
    catalog.announcements.follow(prefix, move |keys| {
        if let Some(access) = follower.upgrade()
            && !standing.hear(|| access.take_over(keys))
        {
            access.announce();
        }
        Ok(())
    });
    Ok(())
}

/// Reads the files that [`open`] would. Blocks.
pub(crate) fn check(settings: &Settings, reloads: &Reloads) -> [Result<(), Error>; 3] {
    let admin = admin(settings, reloads, Arc::default()).map(drop);
    [admin, provider::check(settings, reloads), console::provider(settings).map(drop)]
}

/// The user of `access.admin_file`. Later versions of the file go to `access`, which is weak because it keeps the
/// metadata store open.
fn admin(
    settings: &Settings,
    reloads: &Reloads,
    access: Arc<OnceLock<Weak<Access>>>,
) -> Result<Option<Login>, Error> {
    let Some(path) = settings.access_admin_file.0.as_deref() else { return Ok(None) };
    let file = path.to_owned();
    let read = move || Ok(secret::login(&file, |warning| tracing::warn!("{warning}"))?);
    let replace = move |_: &Login, found: Login| {
        let access = access.get().and_then(Weak::upgrade);
        access
            .ok_or_else(|| Error::failed("the node is not running"))?
            .set_admin(Some((found.user, found.password)));
        Ok(())
    };
    reloads.watch("access.admin_file", &[path], read, replace).map(Some)
}

/// Whether a principal has a comma that is not part of the subject of a certificate, such as `User:alice,bob`.
fn is_like_list(principal: &str) -> bool {
    principal.contains(',') && !principal.contains('=')
}

/// Has the restore of a deleted topic notice ACLs that its name has got or lost meanwhile.
pub(crate) fn guard_restores(catalog: &thetis_catalog::Catalog, access: &Arc<Access>) {
    let (access, also) = (Arc::downgrade(access), Arc::downgrade(access));
    catalog.grace_periods.watch_open_names(move |name| {
        let Some(state) = also.upgrade().map(|it| it.state()) else { return false };
        let is_own = |it: &Rule| it.pattern == Pattern::Literal && it.name == name;
        state.rules.allows_without() && state.rules.about(Resource::Topic, name).all(is_own)
    });
    catalog.grace_periods.watch_acls(move |name| {
        let Some(access) = access.upgrade() else { return BTreeMap::new() };
        let state = access.state();
        // Rescued records have the restrictions of their origin, too.
        let names = std::iter::successors(Some(name), |it| it.strip_suffix(RESCUED_SUFFIX));
        let its = names.flat_map(|it| state.rules.about(Resource::Topic, it));
        let mut all = map_of(its.map(|it| (it.to_string(), it.permission == Permission::Allow)));
        if all.is_empty() && state.rules.allows_without() {
            all.insert(OPEN_TO_ALL.to_owned(), true);
        }
        all
    });
}
