//! The values of `http.allowed_hosts` and `http.allowed_origins`, and what the HTTP listeners get from the settings.

use std::collections::BTreeSet;

use thetis_net::http::{ANY_SITE, Sites};
use thetis_types::quantity::bare;
use thetis_types::set_of;

use super::settings::Settings;
use super::value::{Advertised, Listen, Value, ValueError};

/// Host names, in lower case.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Hosts(pub BTreeSet<String>);

/// Origins of web pages, as browsers write them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Origins(pub BTreeSet<String>);

impl Value for Hosts {
    const UNIT: &'static str = "host,...|*|empty";
    const SEPARATOR: Option<&'static str> = Some(",");

    fn parse(text: &str) -> Result<Self, ValueError> {
        let host =
            |word: &str| Some(word.trim_end_matches('.').to_owned()).filter(|it| is_name(it));
        list(text, host, "names without scheme and port, such as thetis.example.com").map(Hosts)
    }

    fn show(&self) -> String {
        Vec::from_iter(self.0.iter().cloned()).join(",")
    }
}

impl Value for Origins {
    const UNIT: &'static str = "url,...|*|empty";
    const SEPARATOR: Option<&'static str> = Some(",");

    fn parse(text: &str) -> Result<Self, ValueError> {
        list(text, origin, "URLs without a path, such as https://app.example.com").map(Origins)
    }

    fn show(&self) -> String {
        Vec::from_iter(self.0.iter().cloned()).join(",")
    }
}

fn list(
    text: &str,
    read: impl Fn(&str) -> Option<String>,
    expected: &'static str,
) -> Result<BTreeSet<String>, ValueError> {
    let one = |word: &str| match word {
        ANY_SITE => Ok(word.to_owned()),
        _ => read(&word.to_ascii_lowercase())
            .ok_or_else(|| ValueError::Site { found: word.to_owned(), expected }),
    };
    bare(text).split([',', ';', ' ']).filter(|word| !word.is_empty()).map(one).collect()
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|it| it.is_ascii_alphanumeric() || "-._".contains(it))
}

/// Browsers leave out the scheme's own port.
pub(crate) fn origin(word: &str) -> Option<String> {
    let (scheme, rest) = word.trim_end_matches('/').split_once("://")?;
    let own_port = match scheme {
        "http" => 80,
        "https" => 443,
        _ => return None,
    };
    let (host, port) = match rest.rsplit_once(':').filter(|_| !rest.ends_with(']')) {
        Some((host, port)) => (host, port.parse::<u16>().ok()?),
        None => (rest, own_port),
    };
    let in_brackets = host.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    let is_address = in_brackets.is_some_and(|it| it.parse::<std::net::Ipv6Addr>().is_ok());
    let port = if port == own_port { String::new() } else { format!(":{port}") };
    (is_address || is_name(host)).then(|| format!("{scheme}://{host}{port}"))
}

/// For all HTTP listeners of a node.
pub(crate) fn sites(settings: &Settings) -> Sites {
    let mut own = vec![&settings.kafka_listen.host, &settings.pulsar_advertised_host];
    for listen in [&settings.admin_listen, &settings.pulsar_http_listen, &settings.registry_listen]
    {
        if let Listen::At(address) = listen {
            own.push(&address.host);
        }
    }
    for advertised in [&settings.kafka_advertised, &settings.cluster_advertised] {
        if let Advertised::At(address) = advertised {
            own.push(&address.host);
        }
    }
    Sites {
        own_hosts: set_of(own.iter().map(|it| it.trim_end_matches('.').to_ascii_lowercase())),
        hosts: settings.http_allowed_hosts.0.clone(),
        origins: settings.http_allowed_origins.0.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sites_get_the_form_that_browsers_send() {
        assert_eq!(Hosts::parse("B.example., a").unwrap().show(), "a,b.example");
        let origins = Origins::parse("HTTPS://a.example:443/, http://[::1]:3000,*").unwrap();
        assert_eq!(origins.show(), "*,http://[::1]:3000,https://a.example");
        for wrong in ["http://a.example", "a.example:80", "*.example"] {
            assert!(Hosts::parse(wrong).unwrap_err().to_string().contains(wrong));
        }
        for wrong in ["a.example", "https://a.example/page", "null", "https://*.example"] {
            assert!(Origins::parse(wrong).unwrap_err().to_string().contains(wrong));
        }
    }
}
