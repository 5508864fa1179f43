//! Many topics that are deleted at once.

use super::*;
use crate::permissions::{Grants, Scope};
use crate::policies::{Kind, Policies};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn their_policies_and_permissions_go_too() {
    for has_permissions in [false, true] {
        let cluster = Cluster::new().await;
        let front = &cluster.fronts[0];
        let names = Vec::from_iter((0..20).map(|index| format!("t{index}")));
        names.iter().for_each(|it| drop(front.creator.create(&name(it), Some(2)).unwrap()));
        let with_policies = [name("t1"), name("t2").with_partition(1)].map(|it| it.to_string());
        for it in &with_policies {
            assert!(front.policies.create(Kind::Topic, it, &Policies::new()).unwrap());
        }
        let scope = Scope::topic(&name("t3")).unwrap();
        if has_permissions {
            let grants: Grants = [("alice".to_owned(), vec!["produce".to_owned()])].into();
            front.permissions.grant(&scope, &grants).unwrap();
        }
        let names = Vec::from_iter(names.iter().map(String::as_str));
        let deleted = tokio::task::block_in_place(|| front.catalog.delete_all(&names));
        assert!(deleted.iter().all(Result::is_ok));
        assert!(
            with_policies.iter().all(|it| front.policies.get(Kind::Topic, it).unwrap().is_none())
        );
        assert!(front.permissions.grants(&scope).unwrap().is_empty());
    }
}
