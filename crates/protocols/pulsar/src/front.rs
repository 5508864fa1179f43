//! The parts that all connections of the node share, put together. Each part has a module of its own.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use thetis_catalog::Catalog;
use thetis_compaction::Compactor;
use thetis_isolation::Committed;

use crate::allowance::Allowances;
use crate::configuration::Configurations;
use crate::creation::Creator;
use crate::cursors::CursorLogs;
use crate::inflow::Inflow;
use crate::partition::PartitionContext;
use crate::partitions::Partitions;
use crate::permissions::Permissions;
use crate::policies::PolicyStore;
use crate::resumption::Resumptions;
use crate::runtime::Runtime;
use crate::schemas::TopicSchemas;
use crate::settings::Settings;
use crate::shared_schemas::SharedSchemas;
use crate::topics::Topics;
use crate::transactions::Transactions;

/// Reads of remote storage for commands that a node runs at once. Each takes a thread for as long as the storage hangs.
const PREFETCHES_MAX: usize = 32;

/// The Pulsar front of one node.
pub struct Front {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) settings: Settings,
    pub(crate) topics: Topics,
    pub(crate) policies: Arc<PolicyStore>,
    pub(crate) configurations: Configurations,
    pub(crate) permissions: Permissions,
    pub(crate) creator: Creator,
    pub(crate) cursors: Arc<CursorLogs>,
    pub(crate) partitions: Arc<Partitions>,
    pub(crate) transactions: Arc<Transactions>,
    pub(crate) schemas: Arc<TopicSchemas>,
    pub(crate) allowances: Allowances,
    pub(crate) inflow: Arc<Inflow>,
    pub(crate) compactor: Arc<Compactor>,
    /// Limits the reads of remote storage that commands wait for.
    pub(crate) prefetches: Arc<tokio::sync::Semaphore>,
    next_number: AtomicU64,
    /// Counts the changes to the policies of namespaces, which say who may use which subscription.
    pub(crate) namespace_changes: tokio::sync::watch::Sender<u64>,
    /// For calls from the catalog, which come on any thread.
    pub(crate) this: Weak<Front>,
    pub(crate) runtime: Runtime,
}

impl Front {
    /// Puts the parts together, and starts nothing.
    pub(crate) fn assemble(
        catalog: Arc<Catalog>,
        settings: Settings,
        committed: Arc<Committed>,
        compactor: Arc<Compactor>,
    ) -> Arc<Front> {
        let Settings { access, clients, auto_create_topics, message_bytes_max, .. } =
            settings.clone();
        let topics = Topics { catalog: catalog.clone() };
        let transactions = Arc::new(Transactions::new(catalog.clone(), committed));
        let allowances = Allowances::of(&clients);
        let policies = Arc::new(PolicyStore::new(topics.clone(), clients.account.clone()));
        let configurations = Configurations { policies: policies.clone(), auto_create_topics };
        let creator = Creator {
            topics: topics.clone(),
            policies: policies.clone(),
            configurations: configurations.clone(),
        };
        let bytes_max = allowances.subscription_bytes_max;
        let account = clients.account.clone();
        let cursors =
            Arc::new(CursorLogs::new(topics.clone(), configurations.clone(), account, bytes_max));
        let shared = Arc::new(SharedSchemas { topics: topics.clone(), resolver: OnceLock::new() });
        let context = PartitionContext {
            topics: topics.clone(),
            policies: policies.clone(),
            configurations: configurations.clone(),
            cursors: cursors.clone(),
            resumptions: Arc::new(Resumptions::new(catalog.environment().meta.clone())),
            shared_schemas: shared.clone(),
            transactions: transactions.clone(),
            clock: catalog.environment().clock.clone(),
            usage: Arc::default(),
            clients: clients.clone(),
            sending: allowances.sending.clone(),
            message_bytes_max: message_bytes_max.try_into().unwrap_or(usize::MAX),
        };
        let partitions = Arc::new(Partitions::new(context, creator.clone()));
        Arc::new_cyclic(|this| Front {
            permissions: Permissions { policies: policies.clone(), access },
            schemas: Arc::new(TopicSchemas {
                topics: topics.clone(),
                policies: policies.clone(),
                configurations: configurations.clone(),
                shared,
                clients,
            }),
            inflow: Arc::new(Inflow::new(topics.clone(), partitions.clone())),
            prefetches: Arc::new(tokio::sync::Semaphore::new(PREFETCHES_MAX)),
            catalog,
            settings,
            topics,
            policies,
            configurations,
            creator,
            cursors,
            partitions,
            transactions,
            allowances,
            compactor,
            next_number: AtomicU64::new(1),
            namespace_changes: tokio::sync::watch::Sender::new(0),
            this: this.clone(),
            runtime: Runtime::current(),
        })
    }

    /// A number that nothing else in this process has.
    pub(crate) fn number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }
}
