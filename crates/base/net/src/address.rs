//! The form `HOST:PORT`, and the causes for which a text does not have it.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// A host and a port; the host is a name or an IP address, IPv6 without its brackets.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Address {
    /// Name or IP address.
    pub host: String,
    /// TCP port; zero lets the kernel choose when listening.
    pub port: u16,
}

impl Address {
    /// Whether this stands for every interface, which is no address to call back.
    pub fn is_unspecified(&self) -> bool {
        self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
    }
}

impl FromStr for Address {
    /// Why the text is no address, such as "it has no port".
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Address, &'static str> {
        host_and_port(text).map(|(host, port)| Address { host: host.to_owned(), port })
    }
}

fn host_and_port(text: &str) -> Result<(&str, u16), &'static str> {
    if text.contains("://") {
        return Err("it begins with a scheme");
    }
    if text.contains([',', ';']) {
        return Err("it is a list");
    }
    let Some((host, port)) = text.rsplit_once(':').filter(|_| !text.ends_with(']')) else {
        return Err(if text.parse::<u16>().is_ok() { "it has no host" } else { "it has no port" });
    };
    let host = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(inside) => inside,
        None if host.contains(':') => return Err("an IPv6 address needs brackets"),
        None => host,
    };
    if host.is_empty() {
        return Err("it has no host (0.0.0.0 means every interface)");
    }
    if host.contains(|c: char| c.is_whitespace() || c.is_control() || "/[]\"'$*@".contains(c)) {
        return Err("its host is neither a name nor an IP address");
    }
    Ok((host, port.parse().map_err(|_| "its port is not a number from 0 to 65535")?))
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}
