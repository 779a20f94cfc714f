//! Compares the indexes that a standby keeps with those that are built when a store takes over.

use ringway_queue::Store;

/// Panics unless both ways agree after these changes, and after a checkpoint of them.
pub fn compare(new: impl Fn() -> Store, entries: &[Vec<u8>]) {
    let (mut outlined, mut parts) = (new(), Vec::new());
    outlined.keep_outlines();
    entries.iter().for_each(|changes| outlined.apply(changes).expect("they fit"));
    let keep = &mut |part: &[u8]| {
        parts.push(part.to_vec());
        Ok(())
    };
    outlined.write_state(keep).expect("it is written to memory");
    for entries in [entries, &parts] {
        let [kept, built] = [Store::stand_by, Store::keep_outlines].map(|prepare| {
            let mut store = new();
            prepare(&mut store);
            for (number, changes) in entries.iter().enumerate() {
                store.apply(changes).expect("they fit");
                if number % 37 == 36 {
                    store.follow_accounts();
                    store.tidy_following();
                }
            }
            store.lead();
            store.describe_indexes()
        });
        let (extra, missing) = (&kept - &built, &built - &kept);
        assert!(kept == built, "a standby has {extra:?} instead of {missing:?}");
    }
}
