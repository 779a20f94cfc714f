//! Stored changes that have a valid checksum but cannot be applied, as a bug would write them.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};

use ringway_client::QueueId;
use ringway_shards::storage::entries::Entries;
use ringway_shards::storage::folder::read_header;
use ringway_shards::storage::format::{
    EntryHeader, FILE_HEADER_BYTES, begin_entry, end_entry, seal_entries,
};

use super::{Data, write_checkpoints};

const FLAGS: [&str; 3] = ["--shards=1", "--partitions=1", "--spin=0s"];

/// Returns the deletion of a group that the queue does not have, at which the store panics.
fn panicking(queue: QueueId) -> Vec<u8> {
    [&[10][..], &(queue.slot() as u32).to_le_bytes(), &9_u16.to_le_bytes()].concat()
}

/// Returns the offset, the header and the changes of each entry of a file.
fn entries_of(path: &Path) -> Vec<(u64, EntryHeader, Vec<u8>)> {
    let (file, seed) = (File::open(path).expect("it exists"), seed_of(path));
    let mut entries = Entries::new(&file, seed, FILE_HEADER_BYTES as u64);
    Vec::from_iter(std::iter::from_fn(|| entries.next_entry().map(|it| (it.0, it.1, it.2.into()))))
}

fn seed_of(path: &Path) -> u32 {
    read_header(path).expect("it is valid").seed()
}

fn write_entry(path: &Path, offset: u64, header: EntryHeader, changes: &[u8]) {
    let mut bytes = Vec::new();
    let start = begin_entry(&mut bytes);
    bytes.extend_from_slice(changes);
    end_entry(&mut bytes, start, header);
    seal_entries(&mut bytes, seed_of(path), 0);
    let file = File::options().write(true).open(path).expect("the test's own file");
    file.write_all_at(&bytes, offset).expect("there is room");
}

fn checkpoint_of(data: &Data) -> PathBuf {
    let mut files = fs::read_dir(data.path()).expect("the test's own folder").flatten();
    let is_it = |it: &fs::DirEntry| it.file_name().to_string_lossy().starts_with("checkpoint-");
    files.find(is_it).expect("there is one").path()
}

#[test]
fn a_panic_of_the_checkpoint_thread_ends_the_server() {
    let data = Data::new();
    let server = data.serve(&FLAGS);
    let queue = server.client().declare("jobs", None).expect("declared");
    data.kill(server);
    write_checkpoints(data.path());
    let server = data.serve(&FLAGS);
    // Only the next checkpoint reads this part again. Its last change is the time, with 17 bytes.
    let path = checkpoint_of(&data);
    let (offset, header, mut changes) = entries_of(&path).remove(0);
    let (last, unfit) = (changes.len() - 17, panicking(queue));
    changes[last..][..unfit.len()].copy_from_slice(&unfit);
    write_entry(&path, offset, header, &changes);
    // A checkpoint would free these messages. The server may end before it has answered.
    let client = server.client();
    let put = (0..20).try_for_each(|_| client.put(queue, &[[7; 50_000]; 10]).map(drop));
    drop(put.and_then(|()| client.delete(queue)));
    let (status, said) = server.ended();
    assert_eq!(status.signal(), Some(libc::SIGABRT), "{said}");
    assert!(said.contains("panicked at") && said.contains("checkpoint"), "{said}");
}
