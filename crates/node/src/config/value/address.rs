//! Addresses as values of settings: to listen on, to connect to, and to tell clients.

pub use thetis_net::Address;
use thetis_types::quantity::bare;

use super::{Value, ValueError};

fn read(text: &str, example: &'static str) -> Result<Address, ValueError> {
    let text = bare(text);
    text.parse().map_err(|cause| ValueError::Address { found: text.to_owned(), cause, example })
}

impl Value for Address {
    const UNIT: &'static str = "host:port";

    fn parse(text: &str) -> Result<Self, ValueError> {
        read(text, "127.0.0.1:9092 or [::1]:9092")
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

/// The address clients are told to come back to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Advertised {
    /// The one listened on.
    Listen,
    /// This one, as seen from the clients: behind a proxy, in a container.
    At(Address),
}

impl Value for Advertised {
    const UNIT: &'static str = "host:port|listen";

    fn parse(text: &str) -> Result<Self, ValueError> {
        if bare(text).eq_ignore_ascii_case("listen") {
            return Ok(Advertised::Listen);
        }
        let example = "broker.example.com:9092, or listen for the listening address";
        read(text, example).map(Advertised::At)
    }

    fn show(&self) -> String {
        match self {
            Advertised::Listen => "listen".to_owned(),
            Advertised::At(address) => address.show(),
        }
    }
}

/// An address to listen on, or none.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Listen {
    /// Nobody is listened to.
    Off,
    /// This one.
    At(Address),
}

impl Value for Listen {
    const UNIT: &'static str = "host:port|empty";

    fn parse(text: &str) -> Result<Self, ValueError> {
        if ["", "off", "none"].iter().any(|word| word.eq_ignore_ascii_case(bare(text))) {
            return Ok(Listen::Off);
        }
        Address::parse(text).map(Listen::At)
    }

    fn show(&self) -> String {
        match self {
            Listen::Off => String::new(),
            Listen::At(address) => address.show(),
        }
    }
}
