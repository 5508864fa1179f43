//! Connections by name while DNS hangs, fails or is stale. The test answers each lookup, and says which node is at which port.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

use super::*;

const NAME: &str = "two.test:1";
const TWO: Target = Target::Node(2);
/// Packets to this port disappear, unless a node is there.
const SILENT: u16 = 9;

struct Dns {
    names: Names,
    answers: mpsc::Sender<Option<u16>>,
    lookups: Arc<AtomicUsize>,
}

impl Dns {
    fn new() -> Dns {
        let (answers, answered) = mpsc::channel::<Option<u16>>();
        let answered = Mutex::new(answered);
        let lookups = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&lookups);
        let names = Names::new(Arc::new(move |_| {
            counted.fetch_add(1, Ordering::SeqCst);
            let port = answered.lock().recv().ok().flatten().ok_or(io::ErrorKind::NotFound)?;
            Ok(vec![([127, 0, 0, 1], port).into()])
        }));
        Dns { names, answers, lookups }
    }

    /// Has a lookup begin now, which hangs until it is answered.
    fn hang(&self) -> watch::Sender<Name> {
        self.names.refresh(NAME).send_modify(|it| it.looked_at = None);
        self.names.refresh(NAME)
    }

    async fn answer(&self, port: Option<u16>) {
        let entry = self.hang();
        self.answers.send(port).unwrap();
        lookup_ends(&entry).await;
    }

    /// The port at which node 2 is reached. `nodes` are ports with the number that the node there gives, if any.
    async fn call(&self, nodes: &[(u16, Option<u32>)]) -> Result<u16, String> {
        let open = |at: SocketAddr| async move {
            match nodes.iter().find(|(port, _)| *port == at.port()) {
                Some(&(port, node)) => Ok((port, Identity { member: None, node })),
                None if at.port() == SILENT => std::future::pending().await,
                None => Err(io::ErrorKind::ConnectionRefused.into()),
            }
        };
        let reached = self.names.reach(NAME, TWO, Duration::ZERO, open).await;
        reached.map(|(port, _)| port).map_err(|error| error.to_string())
    }
}

#[tokio::test]
async fn one_slow_lookup_serves_the_calls_after_those_that_gave_up() {
    let dns = Dns::new();
    for _ in 0..20 {
        assert!(dns.call(&[(2, Some(2))]).await.unwrap_err().contains("DNS"));
    }
    dns.answer(Some(2)).await;
    assert_eq!(dns.lookups.load(Ordering::SeqCst), 1);
    assert_eq!(dns.call(&[(2, Some(2))]).await, Ok(2));
}

#[tokio::test]
async fn a_proven_address_outlasts_any_answer() {
    let dns = Dns::new();
    let nodes = [(1, Some(1)), (2, Some(2)), (3, None)];
    for answer in [Some(2), Some(1), Some(3), Some(SILENT), Some(4), None] {
        dns.answer(answer).await;
        assert_eq!(dns.call(&nodes).await, Ok(2), "{answer:?}");
    }
    assert!(dns.call(&[]).await.unwrap_err().contains("DNS does not resolve two.test"));
    assert_eq!(dns.names.refresh(NAME).borrow().trouble(""), None);
    assert_eq!(dns.names.troubles().len(), 1);
    dns.hang();
    assert_eq!(dns.call(&nodes).await, Ok(2));
}

#[tokio::test]
async fn a_node_that_has_moved_is_found_whatever_is_at_its_former_address() {
    for former in [&[][..], &[(SILENT, Some(1))], &[(SILENT, None)]] {
        let dns = Dns::new();
        dns.answer(Some(SILENT)).await;
        dns.call(&[(SILENT, Some(2))]).await.unwrap();
        dns.answer(Some(2)).await;
        assert_eq!(dns.call(&[former, &[(2, Some(2))]].concat()).await, Ok(2));
    }
}

#[tokio::test]
async fn an_address_without_a_proof_is_used_only_until_dns_has_another() {
    let dns = Dns::new();
    dns.answer(Some(1)).await;
    let wrong = dns.call(&[(1, Some(1))]).await.unwrap_err();
    assert!(wrong.contains("node 1 is at 127.0.0.1:1, not node 2"), "{wrong}");
    let older = [(1, None), (2, None)];
    dns.hang();
    assert_eq!(dns.call(&older).await, Ok(1));
    assert_eq!(dns.names.proven(NAME, TWO), None);
    dns.answer(Some(2)).await;
    assert_eq!(dns.call(&older).await, Ok(2));
}
