//! The settings of a link: how an operator's changes are merged and checked, and what is made of them to reach the source.

use std::sync::Arc;
use std::time::Duration;

use thetis_input::secret::Login;
use thetis_net::{Address, tls};
use thetis_report::links::{LinkMechanism, LinkSettings};

use crate::client::{Sasl, Target};
use crate::fault::Fault;
use crate::here::Here;
use crate::records::{Definition, Secrets};
use crate::registry::SchemaCopier;
use crate::source::Source;

/// How long the source may be silent, beyond what a request allows it.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(15);

/// The lowest limit on the rate.
const BYTES_PER_SECOND_MIN: u64 = 1_000;

/// A source, ready to be asked.
pub(crate) struct Remote {
    pub(crate) name: String,
    pub(crate) definition: Arc<Definition>,
    pub(crate) target: Target,
    pub(crate) schemas: Option<SchemaCopier>,
}

impl Remote {
    pub(crate) fn new(
        here: &Here,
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
        if !definition.user.is_empty() {
            let (user, password) = (definition.user.clone(), secrets.password.clone());
            target.login = Some(Login { user, password });
            target.mechanism =
                (definition.mechanism == LinkMechanism::Plain).then_some(Sasl::Plain);
        }
        if !definition.tls_authorities.is_empty() {
            let own =
                [("tls_certificate", &secrets.tls_certificate[..]), ("tls_key", &secrets.tls_key)];
            let own = Some(own).filter(|_| !secrets.tls_key.is_empty());
            target.tls =
                Some(tls::client_of_texts(("tls_authorities", &definition.tls_authorities), own)?);
        }
        let schemas = SchemaCopier::new(&definition, secrets)?;
        Ok(Remote { name: name.to_owned(), definition, target, schemas })
    }

    /// What tells the link from all others, also from earlier ones of its name.
    pub(crate) fn id(&self) -> (&str, u64) {
        (&self.name, self.definition.id)
    }

    pub(crate) fn source(&self) -> Source {
        Source::new(&self.target)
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
    check(link, secrets)
}

fn check(link: &Definition, secrets: &Secrets) -> Result<(), Fault> {
    let plain = if link.mechanism == LinkMechanism::Plain { "plain" } else { "" };
    let needs: [(&str, &str, &str, &str); 10] = [
        ("user", &link.user, "password", &secrets.password),
        ("password", &secrets.password, "user", &link.user),
        ("mechanism", plain, "user", &link.user),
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
