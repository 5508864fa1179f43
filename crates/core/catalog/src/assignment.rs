//! What protocols may ask of the cluster about leaders and replicas: a shard on certain nodes, and the return of a shard to
//! its home. The cluster responds, through [`Assigner`]. In turn it asks which shards are in use.

use std::sync::{Arc, OnceLock};

use thetis_types::ShardId;

use crate::Registry;

/// Founds shards and hands them over. Every method blocks.
pub trait Assigner: Send + Sync {
    /// See [`Assignments::check`].
    ///
    /// # Errors
    /// As there.
    fn check(&self, replicas: &[u32]) -> Result<(), AssignError>;

    /// See [`Assignments::shard_with`].
    ///
    /// # Errors
    /// As there.
    fn shard_with(&self, replicas: &[u32]) -> Result<ShardId, AssignError>;

    /// See [`Assignments::elect_preferred`].
    ///
    /// # Errors
    /// As there.
    fn elect_preferred(&self, shard: ShardId) -> Result<bool, AssignError>;
}

/// Why the cluster does not do it. The text names the value, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AssignError {
    /// It cannot be done as asked.
    #[error("{0}")]
    Invalid(String),
    /// A node that it needs is away, or may not lead at the moment.
    #[error("{0}")]
    NotAvailable(String),
    /// Metadata failed or took too long; ask again.
    #[error("{0}")]
    Failed(String),
}

component! {
    /// Asks the cluster for shards on certain nodes.
    pub struct Assignments {
        registry: Arc<Registry>,
    } state {
        assigner: OnceLock<Arc<dyn Assigner>>,
    }
}

impl Assignments {
    /// Has `assigner` respond from now on. The first call counts.
    pub fn set_assigner(&self, assigner: Arc<dyn Assigner>) {
        self.assigner.get_or_init(|| assigner);
    }

    fn assigner(&self) -> Result<&dyn Assigner, AssignError> {
        self.assigner.get().map(|it| &**it).ok_or_else(|| match self.registry.is_clustered() {
            true => AssignError::Failed("the node is starting; try again".to_owned()),
            false => AssignError::Invalid("the node runs alone, and has all partitions".to_owned()),
        })
    }

    /// Fails as [`Assignments::shard_with`] would, and changes nothing.
    ///
    /// # Errors
    /// [`AssignError`].
    pub fn check(&self, replicas: &[u32]) -> Result<(), AssignError> {
        self.assigner()?.check(replicas)
    }

    /// Finds or founds a shard whose home is the first of `replicas`, and that has replicas on all of them. The view has it
    /// when this returns, but it may not be served yet. A new shard is retired if no partition comes within a minute.
    ///
    /// # Errors
    /// [`AssignError`].
    pub fn shard_with(&self, replicas: &[u32]) -> Result<ShardId, AssignError> {
        self.assigner()?.shard_with(replicas)
    }

    /// Hands a shard to its home, and waits until the view shows that. Returns false if that node leads it already.
    ///
    /// # Errors
    /// [`AssignError`].
    pub fn elect_preferred(&self, shard: ShardId) -> Result<bool, AssignError> {
        self.assigner()?.elect_preferred(shard)
    }
}
