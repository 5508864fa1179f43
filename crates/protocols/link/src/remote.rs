//! The settings of a link: how an operator's changes are merged and checked, and what is made of them to reach the source.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::Level;
use thetis_input::secret::Login;
use thetis_net::{Address, tls};
use thetis_report::links::{LinkMechanism, LinkSettings};

use crate::client::{Sasl, Target};
use crate::fault::Fault;
use crate::here::Here;
use crate::msk::{self, MskIam};
use crate::oauth::Oauth;
use crate::records::{Definition, Secrets};
use crate::registry::SchemaCopier;
use crate::source::Source;

/// How long the source may be silent, beyond what a request allows it.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(15);

/// The lowest limit on the rate.
const BYTES_PER_SECOND_MIN: u64 = 1_000;

/// In place of the certificates to trust: those of each node's system.
pub const SYSTEM_AUTHORITIES: &str = "system";

/// A source, ready to be asked.
pub(crate) struct Remote {
    pub(crate) name: String,
    /// The cluster into which it is copied.
    pub(crate) here: Arc<Here>,
    pub(crate) definition: Arc<Definition>,
    pub(crate) target: Target,
    pub(crate) schemas: Option<SchemaCopier>,
    /// As last seen. They are asked if those of the settings are down.
    pub(crate) brokers: Mutex<Vec<Address>>,
}

impl Remote {
    pub(crate) fn new(
        here: &Arc<Here>,
        name: &str,
        definition: Arc<Definition>,
        secrets: &Secrets,
    ) -> Result<Remote, Fault> {
        // The text is not repeated: a URL may have a password.
        let address = |text: &String| {
            let wrong = |why| format!("an address of the source is not HOST:PORT: {why}");
            text.parse::<Address>().map_err(wrong)
        };
        let addresses = definition.source.iter().map(address).collect::<Result<Vec<_>, _>>()?;
        if addresses.is_empty() {
            return Err("the link needs a source; give some of its brokers as HOST:PORT".into());
        }
        let entropy = here.catalog.environment().entropy.clone();
        let mut target = Target::new(addresses, RESPONSE_WAIT_MAX, entropy);
        target.client_id = format!("thetis-link-{name}");
        let own =
            [("tls_certificate", &secrets.tls_certificate[..]), ("tls_key", &secrets.tls_key)];
        let own = (!secrets.tls_key.is_empty()).then_some(own);
        target.tls = match &definition.tls_authorities[..] {
            "" => None,
            SYSTEM_AUTHORITIES => Some(tls::client_of_system(own)?),
            text => Some(tls::client_of_texts(("tls_authorities", text), own)?),
        };
        let clock = here.catalog.environment().clock.clone();
        target.clock = Some(clock.clone());
        target.login_pacer = Some(Arc::new(crate::client::LoginPacer::new(clock.clone())));
        let login = Login { user: definition.user.clone(), password: secrets.password.clone() };
        if let Some(oauth) = &definition.oauth {
            target.tokens = Some(Arc::new(Oauth::new(oauth, login, clock)?));
        } else if definition.mechanism == LinkMechanism::AwsMskIam {
            let has_tls = target.tls.is_some();
            for address in &target.addresses {
                msk::region_of(&address.host, has_tls)?;
            }
            target.tokens = Some(Arc::new(MskIam::new(has_tls, clock)?));
        } else if !login.user.is_empty() {
            target.login = Some(login);
            target.mechanism =
                (definition.mechanism == LinkMechanism::Plain).then_some(Sasl::Plain);
        }
        let schemas = SchemaCopier::new(here, name, &definition, secrets)?;
        let (name, here) = (name.to_owned(), here.clone());
        Ok(Remote { name, here, definition, target, schemas, brokers: Mutex::default() })
    }

    /// What tells the link from all others, also from earlier ones of its name.
    pub(crate) fn id(&self) -> (&str, u64) {
        (&self.name, self.definition.id)
    }

    pub(crate) fn has_login(&self) -> bool {
        self.target.login.is_some() || self.target.tokens.is_some()
    }

    pub(crate) fn source(&self) -> Source {
        let mut target = self.target.clone();
        target.addresses.extend_from_slice(&self.brokers.lock());
        Source::at(&target, target.addresses[0].clone())
    }

    /// Whether it copies the source's topic `name`.
    pub(crate) fn chooses(&self, name: &str) -> bool {
        crate::choice::chooses(&self.definition.topics, &self.definition.exclude, name)
    }
}

/// Makes an operator's changes, and refuses settings that would have no effect.
pub(crate) fn merge(
    link: &mut Definition,
    secrets: &mut Secrets,
    to: LinkSettings,
    level: Level,
) -> Result<(), Fault> {
    fn changes<T: PartialEq>(to: Option<&T>, from: &T) -> bool {
        to.is_some_and(|to| to != from)
    }
    fn set<T>(field: &mut T, to: Option<T>) {
        to.into_iter().for_each(|to| *field = to);
    }
    // Otherwise a change could have the password sent to a server of one's own.
    let is_elsewhere = changes(to.source.as_ref(), &link.source)
        || changes(to.mechanism.as_ref(), &link.mechanism)
        || (to.oauth.is_some() && to.oauth != link.oauth)
        || changes(to.tls_authorities.as_ref(), &link.tls_authorities);
    if is_elsewhere && to.password.is_none() {
        secrets.password.clear();
    }
    if changes(to.registry_url.as_ref(), &link.registry_url) && to.registry_password.is_none() {
        secrets.registry_password.clear();
        if to.registry_url.as_deref() == Some("") {
            link.registry_user.clear();
            link.registry_tls_authorities.clear();
        }
    }
    if changes(to.mechanism.as_ref(), &link.mechanism) {
        link.oauth = None;
    }
    if to.mechanism == Some(LinkMechanism::AwsMskIam) {
        link.user.clear();
    }
    set(&mut link.oauth, to.oauth.map(Some));
    set(&mut link.source, to.source);
    set(&mut link.user, to.user);
    set(&mut link.mechanism, to.mechanism);
    set(&mut link.tls_authorities, to.tls_authorities);
    set(&mut link.registry_url, to.registry_url);
    set(&mut link.registry_user, to.registry_user);
    set(&mut link.registry_tls_authorities, to.registry_tls_authorities);
    set(&mut link.topics, to.topics);
    set(&mut link.exclude, to.exclude);
    set(&mut link.bytes_per_second, to.bytes_per_second);
    set(&mut link.copies_acls, to.copies_acls);
    set(&mut secrets.password, to.password);
    set(&mut secrets.tls_certificate, to.tls_certificate);
    set(&mut secrets.tls_key, to.tls_key);
    set(&mut secrets.registry_password, to.registry_password);
    check_login(link, level)?;
    check(link, secrets)
}

fn check_login(link: &Definition, level: Level) -> Result<(), &'static str> {
    let is_oauth = link.mechanism == LinkMechanism::Oauthbearer;
    let is_iam = link.mechanism == LinkMechanism::AwsMskIam;
    if level < Level::SHARED_ACKS
        && (is_oauth || is_iam || link.tls_authorities == SYSTEM_AUTHORITIES)
    {
        return Err(
            "this cluster may have nodes that do not support OAuth, IAM or the system's authorities in a link; finish its \
            upgrade with `thetis cluster upgrade`",
        );
    }
    if is_oauth != link.oauth.is_some() {
        return Err(
            "the mechanism oauthbearer and a token endpoint (oauth) need each other; give both, as in a client.properties \
            for --source-login",
        );
    }
    if is_iam && !link.user.is_empty() {
        return Err(
            "the mechanism aws-msk-iam uses the AWS credentials of the nodes; give no user, or choose another mechanism",
        );
    }
    Ok(())
}

fn check(link: &Definition, secrets: &Secrets) -> Result<(), Fault> {
    let needs_user = matches!(link.mechanism, LinkMechanism::Plain | LinkMechanism::Oauthbearer);
    let mechanism = if needs_user { "given" } else { "" };
    let needs: [(&str, &str, &str, &str); 10] = [
        ("user", &link.user, "password", &secrets.password),
        ("password", &secrets.password, "user", &link.user),
        ("mechanism", mechanism, "user", &link.user),
        ("tls_key", &secrets.tls_key, "tls_certificate", &secrets.tls_certificate),
        ("tls_certificate", &secrets.tls_certificate, "tls_key", &secrets.tls_key),
        ("tls_certificate", &secrets.tls_certificate, "tls_authorities", &link.tls_authorities),
        ("registry_user", &link.registry_user, "registry_password", &secrets.registry_password),
        ("registry_password", &secrets.registry_password, "registry_user", &link.registry_user),
        ("registry_user", &link.registry_user, "registry_url", &link.registry_url),
        (
            "registry_tls_authorities",
            &link.registry_tls_authorities,
            "registry_url",
            &link.registry_url,
        ),
    ];
    if let Some((given, _, needed, _)) = needs.iter().find(|it| !it.1.is_empty() && it.3.is_empty())
    {
        let again = match *needed {
            "password" => {
                ". A stored password is not sent to another server, so repeat --source-login"
            }
            "registry_password" => {
                ". A stored password is not sent to another server, so repeat --registry-login"
            }
            _ => "",
        };
        return Err(format!("the link has {given} and no {needed}; give both{again}").into());
    }
    let rate = link.bytes_per_second;
    if (1..BYTES_PER_SECOND_MIN).contains(&rate) {
        let why = format!(
            "the rate is {rate} bytes a second; use {BYTES_PER_SECOND_MIN} or more, or 0 for no limit"
        );
        return Err(why.into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn settings_that_older_nodes_cannot_read_wait_for_the_upgrade() {
        for settings in [
            json!({"mechanism": "oauthbearer", "oauth": {}, "user": "a", "password": "b"}),
            json!({"mechanism": "aws-msk-iam"}),
            json!({"tls_authorities": "system"}),
        ] {
            let merged = |level| {
                let to = serde_json::from_value(settings.clone()).unwrap();
                merge(&mut Definition::default(), &mut Secrets::default(), to, level)
            };
            assert!(merged(Level::NEW_SETTINGS).unwrap_err().to_string().contains("upgrade"));
            merged(Level::SHARED_ACKS).unwrap();
        }
    }
}
