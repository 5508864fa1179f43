//! How a test reaches a server: its addresses, its admin listener, and commands of `thetis` against it.

use serde_json::Value;

use super::{Server, run};
use crate::api::{self, Api};
use crate::builder::{Listener, value_of};
use crate::wait::{eventually, such_that};
use crate::wire::Connection;

impl Server {
    /// `host:port` for Kafka's clients.
    #[must_use]
    pub fn bootstrap(&self) -> &str {
        &self.address
    }

    /// `host:port` of a listener.
    ///
    /// # Panics
    /// When the server has no such listener. So do the short forms below.
    #[must_use]
    #[track_caller]
    pub fn address(&self, listener: Listener) -> &str {
        value_of(&self.node.flags, listener.flag()).expect("the server has this listener")
    }

    /// `host:port` for text clients.
    #[must_use]
    pub fn text(&self) -> &str {
        self.address(Listener::Text)
    }

    /// `host:port` for operators.
    #[must_use]
    pub fn admin(&self) -> &str {
        self.address(Listener::Admin)
    }

    /// `host:port` for Pulsar's clients.
    #[must_use]
    pub fn pulsar(&self) -> &str {
        self.address(Listener::Pulsar)
    }

    /// `host:port` for Pulsar's tools.
    #[must_use]
    pub fn pulsar_http(&self) -> &str {
        self.address(Listener::PulsarHttp)
    }

    /// A new connection for raw Kafka requests.
    #[must_use]
    pub fn connect(&self) -> Connection {
        Connection::open(self.bootstrap()).expect("the server listens")
    }

    /// Its HTTP API.
    #[must_use]
    pub fn api(&self) -> Api {
        let api = Api::new(self.admin());
        match self.node.login {
            Some((user, password)) => api.login(user, password),
            None => api,
        }
    }

    /// The value of a line of its metrics.
    #[must_use]
    pub fn metric(&self, name: &str) -> f64 {
        api::metric(self.admin(), name)
    }

    /// What it says of its cluster; null if it does not respond.
    #[must_use]
    pub fn status(&self) -> Value {
        self.api().status()
    }

    /// Runs `thetis` with these words, such as `cluster drain 2`, against its admin listener. Returns whether that
    /// succeeded, and all that it printed.
    #[must_use]
    pub fn command(&self, words: &str) -> (bool, String) {
        let mut words = words.split(' ');
        let mut command = run(words.next().expect("a command has a word"));
        let output = command.args(words).args(["--admin", self.admin()]).output();
        let output = output.expect("the program runs");
        let said = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&said).into_owned())
    }

    /// Runs such a command until it succeeds: the cluster may be electing a leader.
    #[track_caller]
    pub fn await_command(&self, words: &str) -> String {
        let what = format!("`{words}` succeeds");
        eventually(&what, || such_that(self.command(words), |(is_done, _)| *is_done)).1
    }

    /// Waits until the response to `/health` has these words.
    #[track_caller]
    pub fn await_health(&self, words: &str) {
        eventually(&format!("/health has {words}"), || {
            let health = self.api().try_outside("GET", "/health");
            such_that(health, |it| it.as_ref().is_ok_and(|(_, body)| body.contains(words)))
                .map(drop)
        });
    }

    /// Waits until its log has these words.
    #[track_caller]
    pub fn await_log(&self, words: &str) {
        eventually(&format!("the log has {words:?}"), || self.log().contains(words));
    }
}
