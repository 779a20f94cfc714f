//! Tests of writing, syncing and reading files.

use super::*;

fn disk_token() -> Token {
    Token::new(Purpose::Disk, 0, 0)
}

#[test]
fn written_bytes_are_read_in_many_slots_at_once() {
    let mut stage = Stage::new(&LinuxConfig::default());
    let file = Arc::new(tempfile::tempfile().expect("a temporary file"));
    let mut whole = Vec::<u8>::new();
    for round in 0..3 {
        let (bytes, at) = (pattern(round, 4096 + 10), whole.len() as u64);
        match round {
            0 | 1 => stage.world.write_file(&file, at, (bytes.clone(), 10), round == 1),
            _ => stage.world.write_blocks((&file, &file), at, (bytes.clone(), 10)),
        }
        assert_eq!(stage.wait_for(disk_token()).result, 4096);
        stage.world.sync_file(&file);
        assert_eq!(stage.wait_for(disk_token()).result, 0);
        assert!(stage.world.take_back_written() == bytes, "a sync keeps the buffer");
        whole.extend(&bytes[10..]);
    }
    // The last ones are short, or begin behind the end.
    let tokens: Vec<_> = (0..128).map(|slot| Token::new(Purpose::Read, slot, 0)).collect();
    for slot in 0..128 {
        stage.world.read_file(slot, (&file, u64::from(slot) * 100), (vec![0; 120], 5..105));
    }
    for Completion { token, result, .. } in stage.wait_for_all(&tokens) {
        let expected = whole.chunks(100).nth(token.slot() as usize).unwrap_or_default();
        assert_eq!(&stage.world.take_back_read(token.slot())[5..][..result as usize], expected);
    }
    assert_eq!((stage.world.under_way(), Arc::strong_count(&file)), (0, 1));
}

#[test]
fn a_failed_operation_wakes_the_shard_with_its_errno() {
    let mut stage = Stage::new(&LinuxConfig::default());
    let full = Arc::new(File::options().write(true).open("/dev/full").expect("Linux has it"));
    let result = |stage: &mut Stage| loop {
        assert!(!stage.world.prepare_to_sleep(None) || stage.is_woken());
        if let Some(completion) = stage.turn().pop() {
            break completion.result;
        }
    };
    stage.world.write_file(&full, 0, (vec![1; 9], 0), false);
    assert_eq!((result(&mut stage), stage.world.take_back_written()), (-libc::ENOSPC, vec![1; 9]));
    stage.world.sync_file(&full);
    assert_eq!(result(&mut stage), -libc::EINVAL);
    stage.world.read_file(3, (&full, 0), (vec![0; 9], 0..9));
    assert_eq!((result(&mut stage), stage.world.take_back_read(3).len()), (-libc::EBADF, 9));
}

#[test]
fn a_shard_that_gets_no_thread_still_writes() {
    let thread = std::thread::spawn(|| {
        let mut stage = Stage::new(&LinuxConfig::default());
        for call in [libc::SYS_clone, libc::SYS_clone3] {
            crate::machine::seccomp::deny(call, libc::EAGAIN);
        }
        let file = Arc::new(tempfile::tempfile().expect("a temporary file"));
        stage.world.write_blocks((&file, &file), 0, (vec![1; 4096], 0));
        stage.wait_for(disk_token()).result
    });
    assert_eq!(thread.join().expect("no panic"), 4096);
}
