//! Keeps foreign web pages away from an HTTP listener that their visitor's browser can reach. Pure.
//!
//! A page has two ways to such a listener:
//!
//! - It sends a request to the listener's address. The browser names the page in `Origin` or `Sec-Fetch-Site`.
//! - Its own host name is made to resolve to the listener's address (DNS rebinding). Only `Host` shows that.

use std::collections::BTreeSet;
use std::net::IpAddr;

use axum::http::header::{ACCEPT_LANGUAGE, HOST, ORIGIN, USER_AGENT};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, Method};

/// In [`Sites::hosts`] or [`Sites::origins`]: all.
pub const ANY_SITE: &str = "*";

/// The names of a listener, and the pages that may use it. All are in lower case.
#[derive(Clone, Debug, Default)]
pub struct Sites {
    /// Names that the node listens on or advertises.
    pub own_hosts: BTreeSet<String>,
    /// `http.allowed_hosts`. If it has any, other names are refused to all clients, not only to browsers.
    pub hosts: BTreeSet<String>,
    /// `http.allowed_origins`, such as `https://example.com`.
    pub origins: BTreeSet<String>,
}

/// What decides how far a listener has to distrust a request.
#[derive(Clone, Copy)]
pub(super) struct Exposure {
    /// Its address can be reached only from this machine, so no client has a reason to use a public name.
    pub(super) is_loopback: bool,
    /// A browser checks the certificate against the page's name.
    pub(super) has_tls: bool,
    /// A page under another name has no credentials for it.
    pub(super) requires_login: bool,
}

/// Why a request is refused. Nothing of it was done.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Foreign {
    #[error(
        "this listener is not known as {0:?}: use its address, or add the name to the setting http.allowed_hosts"
    )]
    Host(String),
    #[error(
        "pages from {0:?} may not use this listener; the setting http.allowed_origins allows it"
    )]
    Origin(String),
    #[error("pages from other sites may not use this listener")]
    Site,
}

impl Sites {
    /// `has_token`: the request has a bearer token, which a browser never adds by itself.
    pub(super) fn check(
        &self,
        exposure: Exposure,
        head: &Parts,
        has_token: bool,
    ) -> Result<(), Foreign> {
        let host = text(&head.headers, HOST.as_str());
        if let Some(host) = &host {
            self.check_host(exposure, host, &head.headers)?;
        }
        if has_token && exposure.requires_login {
            return Ok(());
        }
        self.check_page(head, host.as_deref())
    }

    fn check_host(
        &self,
        exposure: Exposure,
        host: &str,
        headers: &HeaderMap,
    ) -> Result<(), Foreign> {
        let authority = host.parse::<Authority>().ok();
        let name = authority.as_ref().map_or(host, Authority::host).trim_end_matches('.');
        // Public DNS controls none of these names.
        let is_private = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || !host.contains('.')
            || name.ends_with(".localhost");
        let is_known = self.own_hosts.contains(name) || has(&self.hosts, name);
        // Programs reach a listener on a network under names that the node cannot know, such as those of load balancers.
        let may_be_rebound = !exposure.has_tls
            && !exposure.requires_login
            && (exposure.is_loopback || is_browser(headers));
        match is_private || is_known || (self.hosts.is_empty() && !may_be_rebound) {
            true => Ok(()),
            false => Err(Foreign::Host(name.to_owned())),
        }
    }

    fn check_page(&self, head: &Parts, host: Option<&str>) -> Result<(), Foreign> {
        let site = text(&head.headers, "sec-fetch-site");
        // It stays true behind a proxy that changes `Host`.
        if matches!(site.as_deref(), Some("same-origin" | "none")) {
            return Ok(());
        }
        if let Some(origin) = text(&head.headers, ORIGIN.as_str()) {
            let is_own = site.is_none()
                && origin.split_once("://").is_some_and(|(_, authority)| Some(authority) == host);
            let is_allowed = is_own || has(&self.origins, &origin);
            return if is_allowed { Ok(()) } else { Err(Foreign::Origin(origin)) };
        }
        let follows_link = head.method == Method::GET
            && text(&head.headers, "sec-fetch-dest").is_some_and(|it| it == "document");
        if site.is_none() || follows_link { Ok(()) } else { Err(Foreign::Site) }
    }
}

fn has(allowed: &BTreeSet<String>, one: &str) -> bool {
    allowed.contains(one) || allowed.contains(ANY_SITE)
}

fn text(headers: &HeaderMap, name: &str) -> Option<String> {
    headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).to_lowercase())
}

/// Some programs call themselves Mozilla, too, but name no language.
fn is_browser(headers: &HeaderMap) -> bool {
    let is_mozilla =
        text(headers, USER_AGENT.as_str()).is_some_and(|it| it.starts_with("mozilla/"));
    headers.contains_key(ORIGIN) || (is_mozilla && headers.contains_key(ACCEPT_LANGUAGE))
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    const LOOPBACK: Exposure =
        Exposure { is_loopback: true, has_tls: false, requires_login: false };
    const NETWORK: Exposure = Exposure { is_loopback: false, ..LOOPBACK };
    const BROWSER: &str = "user-agent: Mozilla/5.0, accept-language: en";

    /// `request` is a method, then headers.
    fn head(request: &str) -> Parts {
        let mut parts = request.split(", ");
        let start = Request::builder().method(parts.next().unwrap());
        let headers = parts.map(|it| it.split_once(": ").unwrap());
        let request = headers.fold(start, |request, (name, value)| request.header(name, value));
        request.body(()).unwrap().into_parts().0
    }

    fn passes(sites: &Sites, exposure: Exposure, request: &str) -> bool {
        sites.check(exposure, &head(request), false).is_ok()
    }

    #[test]
    fn a_public_name_has_to_be_known_where_a_page_could_be_behind_it() {
        let sites = Sites { own_hosts: ["node.example".to_owned()].into(), ..Sites::default() };
        for host in ["127.0.0.1:1", "[::1]:1", "localhost", "a.localhost:1", "Node.Example.:1"] {
            assert!(passes(&sites, LOOPBACK, &format!("GET, host: {host}, {BROWSER}")), "{host}");
        }
        for host in ["other.example", "127.0.0.1.other.example:1", "other.", "localhost.example"] {
            let (program, page) =
                (format!("GET, host: {host}"), format!("GET, host: {host}, {BROWSER}"));
            assert!(!passes(&sites, LOOPBACK, &program), "{host}");
            assert!(passes(&sites, NETWORK, &program) && !passes(&sites, NETWORK, &page), "{host}");
            assert!(passes(&sites, Exposure { has_tls: true, ..LOOPBACK }, &page));
            assert!(passes(&sites, Exposure { requires_login: true, ..LOOPBACK }, &page));
        }
        assert!(!passes(&sites, NETWORK, "POST, host: a.example, origin: http://a.example"));
    }

    #[test]
    fn a_list_of_hosts_holds_for_programs_too() {
        let only = |host: &str| Sites { hosts: [host.to_owned()].into(), ..Sites::default() };
        assert!(passes(&only("a.example"), LOOPBACK, "GET, host: a.example:80"));
        assert!(!passes(&only("a.example"), NETWORK, "GET, host: b.example"));
        assert!(passes(&only(ANY_SITE), LOOPBACK, "GET, host: b.example"));
    }

    #[test]
    fn other_pages_may_only_link() {
        let sites =
            Sites { origins: ["https://app.example".to_owned()].into(), ..Sites::default() };
        for (request, expected) in [
            ("POST", true),
            ("POST, origin: http://localhost:1", true),
            ("POST, origin: https://proxy.example, sec-fetch-site: same-origin", true),
            ("POST, origin: https://app.example, sec-fetch-site: cross-site", true),
            ("GET, sec-fetch-site: cross-site, sec-fetch-dest: document", true),
            ("POST, origin: http://localhost:2", false),
            ("POST, origin: null", false),
            ("GET, origin: http://other.example, upgrade: websocket", false),
            ("GET, sec-fetch-site: same-site, sec-fetch-dest: iframe", false),
            ("POST, sec-fetch-site: cross-site, sec-fetch-dest: document", false),
        ] {
            let request = format!("{request}, host: localhost:1");
            assert_eq!(passes(&sites, LOOPBACK, &request), expected, "{request}");
        }
    }

    #[test]
    fn a_token_admits_a_page_only_where_it_is_checked() {
        let head = head("GET, host: localhost, origin: http://other.example");
        let with_login = Exposure { requires_login: true, ..LOOPBACK };
        assert_eq!(Sites::default().check(with_login, &head, true), Ok(()));
        assert!(Sites::default().check(with_login, &head, false).is_err());
        assert!(Sites::default().check(LOOPBACK, &head, true).is_err());
    }
}
