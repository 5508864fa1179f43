//! Claims on a bucket that loses requests and responses, under stores that crash and are copied.

use std::path::Path;
use std::sync::atomic::{AtomicIsize, Ordering};

use thetis_meta::{Key, KeyRange, MemoryStore, pages, write_all};
use thetis_object::faults::{FaultRates, FaultyObjects};
use thetis_object::memory::MemoryObjects;
use thetis_object::{ObjectKey, ObjectStore, Place};
use thetis_types::clock::{ManualClock, SeededEntropy};

use super::*;
use crate::object::claims::BucketClaims;

struct World {
    clock: Arc<ManualClock>,
    entropy: Arc<SeededEntropy>,
    bucket: Arc<FaultyObjects>,
}

impl World {
    fn new(seed: u64) -> World {
        let (clock, entropy) =
            (Arc::new(ManualClock::default()), Arc::new(SeededEntropy::new(seed)));
        let objects = Arc::new(MemoryObjects::new(clock.clone()));
        let bucket = Arc::new(FaultyObjects::new(objects, entropy.clone(), FaultRates::default()));
        World { clock, entropy, bucket }
    }

    /// Empty metadata, or a copy.
    fn meta(&self, original: Option<&Arc<dyn MetaStore>>) -> Arc<dyn MetaStore> {
        let meta = MemoryStore::new(self.clock.clone());
        for page in original.iter().flat_map(|it| pages(&***it, KeyRange::under(Key::of("store"))))
        {
            let copies = page.unwrap().into_iter().map(|it| Write::put(it.key, it.stored.value));
            write_all(&meta, copies.collect()).unwrap();
        }
        Arc::new(meta)
    }

    fn open(&self, meta: &Arc<dyn MetaStore>, claimant: Claimant) -> Owner {
        self.open_at("s3://bucket", meta, claimant)
    }

    fn open_at(&self, address: &str, meta: &Arc<dyn MetaStore>, claimant: Claimant) -> Owner {
        let identity = Identity::new(meta, self.clock.clone(), self.entropy.clone(), claimant);
        let (objects, place) = (self.bucket.clone(), Place::Bucket(address.into()));
        Owner::new(identity, Box::new(BucketClaims::new(objects, place, meta)))
    }
}

fn proves(owner: &Owner) -> Result<(), OwnershipError> {
    owner.begin_round();
    owner.prove()
}

const FAULTS: FaultRates = FaultRates { refuse: 60, lose_answer: 60, lose_request: 60, late: 0 };

#[test]
fn faults_and_crashes_never_cost_a_store_its_claim() {
    for seed in 0..50 {
        let world = World::new(seed);
        world.bucket.set_rates(FaultRates { late: 60, ..FAULTS });
        let meta = world.meta(None);
        let mut owner = world.open(&meta, Claimant::default());
        for _ in 0..60 {
            if world.entropy.next_u64().is_multiple_of(3) {
                owner = world.open(&meta, Claimant::default());
            }
            let proved = proves(&owner);
            assert!(!matches!(proved, Err(OwnershipError::Mismatch(_))), "seed {seed}: {proved:?}");
        }
        world.bucket.set_rates(FaultRates::default());
        proves(&owner).unwrap();
    }
}

#[test]
fn once_one_of_two_copies_has_proved_its_ownership_the_other_never_does() {
    let mut copies_that_won = 0;
    for seed in 0..200 {
        let world = World::new(seed);
        world.bucket.set_rates(FAULTS);
        let original = world.meta(None);
        let first = world.open(&original, Claimant::default());
        (0..seed % 4).for_each(|_| _ = proves(&first));
        let metas = [world.meta(Some(&original)), original];
        let mut owners = [world.open(&metas[0], Claimant::default()), first];
        let mut winner = None;
        for step in 0..60 {
            if step == 40 {
                world.bucket.set_rates(FaultRates::default());
            }
            let which = usize::from(world.entropy.next_u64().is_multiple_of(2));
            if world.entropy.next_u64().is_multiple_of(4) {
                owners[which] = world.open(&metas[which], Claimant::default());
            }
            if proves(&owners[which]).is_ok() {
                assert_eq!(*winner.get_or_insert(which), which, "seed {seed}");
            }
        }
        copies_that_won += usize::from(winner.expect("one of them goes on") == 0);
    }
    assert!((1..200).contains(&copies_that_won));
}

#[test]
fn a_copy_goes_on_after_a_shutdown_or_once_for_each_declared_restore() {
    let world = World::new(1);
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let at = |dir: usize, restored| Claimant::at(dirs[dir].path(), restored);
    let refusal = |owner: Owner| owner.admit().unwrap_err().to_string();
    let meta = world.meta(None);
    let original = world.open(&meta, at(0, ""));
    original.check().unwrap();
    let (early, also_early) = (world.meta(Some(&meta)), world.meta(Some(&meta)));
    assert!(refusal(world.open(&early, at(1, ""))).contains("may still"));

    original.release().unwrap();
    world.open(&world.meta(Some(&meta)), at(1, "")).admit().unwrap();
    assert!(refusal(world.open(&early, at(1, ""))).contains("was used by another copy"));
    assert_eq!(Behind::read(&*early).unwrap(), None);

    let restored = world.open(&early, at(1, "may-4"));
    restored.admit().unwrap();
    assert_eq!(Behind::read(&*early).unwrap(), Some(Behind::Restored));
    assert!(proves(&original).is_err() && proves(&restored).is_ok());
    assert!(refusal(world.open(&also_early, at(2, "may-4"))).contains("data.restored"));

    // A copy that has the first name is refused after a second restore too.
    let with_first_name = world.meta(Some(&early));
    restored.release().unwrap();
    world.open(&early, at(1, "june-9")).check().unwrap();
    assert!(refusal(world.open(&with_first_name, at(2, "may-4"))).contains("data.restored"));
}

/// Lets the original advance its claim between a restore's comparison and its write, for a number of times.
struct BusyOriginal(Owner, AtomicIsize);

impl ClusterClaims for BusyOriginal {
    fn may_be_copy(&self) -> bool {
        true
    }

    fn catch_up(&self) -> Result<(), OwnershipError> {
        if self.1.fetch_sub(1, Ordering::Relaxed) > 0 { proves(&self.0) } else { Ok(()) }
    }
}

#[test]
fn a_declared_restore_tries_again_if_the_original_claims_first() {
    for (claims, is_replaced) in [(3, true), (isize::MAX, false)] {
        let world = World::new(1);
        let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let meta = world.meta(None);
        let original = world.open(&meta, Claimant::at(first.path(), ""));
        original.check().unwrap();
        let original = Arc::new(BusyOriginal(original, claims.into()));
        let claimant = Claimant::at(second.path(), "may-4").of_node(1, original.clone());
        assert_eq!(world.open(&world.meta(Some(&meta)), claimant).admit().is_ok(), is_replaced);
        assert_eq!(proves(&original.0).is_err(), is_replaced);
    }
}

#[test]
fn a_command_takes_the_part_only_in_the_directory_of_its_last_holder() {
    let world = World::new(1);
    let [original, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let meta = world.meta(None);
    world.open(&meta, Claimant::at(original.path(), "")).release().unwrap();
    let copied = world.meta(Some(&meta));
    let refused = world.open(&copied, Claimant::of_command(copy.path())).admit().unwrap_err();
    assert!(refused.to_string().contains("Run the command on the original"), "{refused}");
    world.open(&meta, Claimant::of_command(original.path())).prove().unwrap();
}

#[test]
fn a_recovery_takes_over_only_the_part_and_the_opening_that_it_has_read() {
    let world = World::new(1);
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let meta = world.meta(None);
    let original = world.open(&meta, Claimant::at(dirs[0].path(), ""));
    original.check().unwrap();
    let claim = claim::ClaimRecord::read(&*meta, "bucket").unwrap().confirmed.unwrap();
    let may_take = |recovered_from: &str, claimant: Claimant| {
        let meta = world.meta(None);
        let address = format!("the bucket {}", Place::Bucket(String::from(recovered_from)));
        claim.adopt("bucket", &address, &*meta).unwrap();
        let is_foreign =
            world.open_at("s3://alias", &meta, claimant.clone()).check_admission().is_err();
        assert!(is_foreign || recovered_from == "s3://bucket" || claimant.restored != 0);
        world.open(&meta, claimant).check_admission().is_ok()
    };
    let node = |restored| Claimant::at(dirs[1].path(), restored);
    for _ in 0..2 {
        assert!(may_take("s3://bucket", node("")));
        assert!(!may_take("s3://bucket", Claimant::of_command(dirs[1].path())));
        assert!(!may_take("s3://copy", node("")) && may_take("s3://copy", node("may-4")));
        original.release().unwrap();
    }
    world.open(&meta, Claimant::at(dirs[0].path(), "")).check().unwrap();
    assert!(!may_take("s3://bucket", node("")) && may_take("s3://bucket", node("may-4")));
}

#[test]
fn a_final_slash_makes_no_other_address() {
    let address = |path: &str| crate::object::claims::address(&Place::Directory(path.into()));
    assert_eq!(address("/bucket/"), address("/bucket"));
}

#[test]
fn a_renewal_outdates_copies_of_the_metadata_and_leaves_the_claim_to_its_holder() {
    let world = World::new(1);
    let meta = world.meta(None);
    let leader = world.open(&meta, Claimant::default());
    leader.check().unwrap();
    let backup = world.meta(Some(&meta));
    world.open(&meta, Claimant::default()).renew().unwrap();
    let restored = world.open(&backup, Claimant::default());
    assert!(matches!(restored.standing(), Ok(Standing::Newer(_))) && restored.renew().is_err());
    proves(&leader).unwrap();
}

#[test]
fn a_declared_restore_catches_up_with_the_objects_of_an_earlier_release() {
    for (has_objects, restored) in [(true, "may-4"), (true, ""), (false, "may-4")] {
        let (world, dir) = (World::new(1), tempfile::tempdir().unwrap());
        if has_objects {
            world.bucket.create(&ObjectKey::new("log/old").unwrap(), &[]).unwrap();
        }
        let meta = world.meta(None);
        world.open(&meta, Claimant::at(dir.path(), restored)).admit().unwrap();
        assert_eq!(Behind::read(&*meta).unwrap().is_some(), has_objects && !restored.is_empty());
    }
}

#[test]
fn an_old_claim_that_a_copy_of_the_bucket_has_kept_is_not_current() {
    let world = World::new(1);
    let meta = world.meta(None);
    let owner = world.open(&meta, Claimant::default());
    owner.check().unwrap();
    let key = ObjectKey::new("owner/fffffffffffffffe.tht").unwrap();
    let (backup, old) = (world.meta(Some(&meta)), world.bucket.read_up_to(&key, 0..1000).unwrap());
    (0..2).for_each(|_| proves(&owner).unwrap());
    world.bucket.create(&key, &[old]).unwrap();
    let restored = world.open(&backup, Claimant::default());
    assert!(matches!(restored.standing(), Ok(Standing::Newer(_))) && proves(&restored).is_err());
    proves(&world.open(&meta, Claimant::default())).unwrap();
}

#[test]
fn the_first_claim_is_the_example() {
    let world = World::new(1);
    let meta = world.meta(None);
    world.open(&meta, Claimant::default()).check().unwrap();
    let key = ObjectKey::new("owner/fffffffffffffffe.tht").unwrap();
    let object = world.bucket.read_up_to(&key, 0..1000).unwrap();
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/claim-v1.tht");
    assert_eq!(object, std::fs::read(golden).unwrap());
}

#[test]
fn files_of_other_programs_are_no_claims() {
    let world = World::new(1);
    for name in ["owner/.DS_Store", "owner/ffffffffffffff00.tht.bak", "owner/index.html"] {
        world.bucket.create(&ObjectKey::new(name).unwrap(), &["x".into()]).unwrap();
    }
    let meta = world.meta(None);
    for _ in 0..2 {
        proves(&world.open(&meta, Claimant::default())).unwrap();
    }
    assert!(world.open(&world.meta(None), Claimant::default()).admit().is_err());
}
