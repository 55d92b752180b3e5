//! Writes a key through one host, and checks that a read through any host sees the write (P7).

use std::rc::Rc;

use tokio::time::sleep;
use z4_kv::{Command, KeyRange, Put, RangeQuery, ReadRequest, ResponseBody};

use super::{Workload, request_id};
use crate::server::{ADMIN, call};
use crate::world::millis;

pub(super) async fn write_and_read(workload: Rc<Workload>) {
    let read = ReadRequest::Range(RangeQuery { range: KeyRange::key("register"), ..RangeQuery::default() });
    let mut writes = 0;
    while !workload.is_draining.get() {
        writes += 1;
        let put =
            Command::Put(Put { key: "register".into(), value: format!("{writes}").into(), ..Put::default() });
        let request = request_id();
        workload
            .cluster
            .must("put", ADMIN, call!(|call| call.keys().run(&put, Some(request)).await))
            .await
            .expect("is a valid put");

        let response = workload
            .cluster
            .must("range", ADMIN, call!(|call| call.keys().ask(&read).await))
            .await
            .expect("is a valid range");
        let ResponseBody::Range { pairs, .. } = response.body else {
            panic!("a range has the answer {response:?}")
        };
        assert_eq!(pairs[0].value, format!("{writes}"), "P7: the read is stale");
        assert_eq!(pairs[0].version, writes, "P6: a repeated put was applied twice");
        sleep(millis(0..3_000)).await;
    }
}
