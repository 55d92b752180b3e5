//! Sends damaged conversations to a real host. `cargo xtask fuzz mysql` goes deeper, but only into the decoders.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use z4_env::{Rng as _, SeededRng};
use z4_testkit::until_blocking;

use super::hosts::{ask, one};
use crate::wire::encode::Packets;

const COMMANDS: [&[u8]; 9] = [
    b"\x16SELECT ?, ?, ?, ?",
    b"\x18\x01\0\0\0\x03\0piece",
    b"\x17\x01\0\0\0\0\x01\0\0\0\0\x01\x0c\0\x0b\0\xf6\0\xfe\0\x07\xe6\x07\x04\x10\x01\x02\x03\x08\x01\x02\0\0\0\x03\x04\x05\x04-1.5",
    b"\x17\x01\0\0\0\0\x01\0\0\0\0\x01\x08\x80\x05\0\x02\0\xfc\0abcdefghabcdefghab\x01\xff",
    b"\x03SELECT name, 1.5 * waiting FROM queues WHERE name LIKE 'a%'",
    b"\x04tasks\0",
    b"\x02z4",
    b"\x1a\x01\0\0\0",
    b"\x11bob\0\0z4\0\x2d\0mysql_native_password\0",
];

static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

#[test]
fn damaged_packets_cause_no_panic_and_leave_nothing_behind() {
    // The panic hook would also see the panics of other tests.
    z4_testkit::begin_exclusive_test();

    // A panic in a connection or a statement would otherwise end only that one.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        HAS_PANICKED.store(true, Relaxed);
        report(panic);
    }));
    let host = one();
    let login = [&[0, 0x82, 8, 0][..], &[0; 28], b"ann\0\x02pwmysql_native_password\0"].concat();
    for seed in 0..1_000 {
        let mut random = SeededRng::new(seed);
        let mut below = |end: usize| (random.next_u64() % end as u64) as usize;
        let mut packets = Packets::default();
        for payload in [&login[..]].into_iter().chain(COMMANDS) {
            let mut payload = payload.to_vec();
            let at = below(payload.len());
            match below(12) {
                0 => payload.truncate(at),
                1 | 2 => payload[at] = below(256) as u8,
                3 => payload.insert(at, [0, 0x7f, 0xfb, 0xfe, 0xff][below(5)]),
                _ => {}
            }
            packets.parts(&[&payload]);
        }
        // The first may be taken for a password. The second one is the command to quit.
        packets.parts(&[&[1]]);
        packets.parts(&[&[1]]);
        let mut stream = TcpStream::connect(&host.address).expect("connects");
        if seed % 10 == 0 {
            // With a wrong length the host would wait for more, so we close our side.
            let at = below(packets.bytes.len());
            packets.bytes.remove(at);
            drop(stream.write_all(&packets.bytes).and_then(|()| stream.shutdown(Shutdown::Write)));
        } else {
            drop(stream.write_all(&packets.bytes));
        }
        drop(stream.read_to_end(&mut Vec::new()));
        assert!(!HAS_PANICKED.load(Relaxed), "seed {seed}");
    }
    assert!(host.metric("statements_total") > 2_000, "most conversations got beyond the login");
    until_blocking("nothing is left", || {
        ["connections", "busy_threads", "buffer_bytes"].map(|name| host.metric(name)) == [0; 3]
    });
    assert_eq!(ask(&mut host.client(), "SELECT 1"), "1");
}
