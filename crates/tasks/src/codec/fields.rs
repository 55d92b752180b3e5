//! The bytes of fields that many commands have: names of queues, buckets, flags and lists.

use z4_types::{BucketId, Malformed, QueueName, Reader};

pub(super) fn put_queue(out: &mut Vec<u8>, queue: &QueueName) {
    let name = queue.as_str();
    out.push(u8::try_from(name.len()).expect("a queue name has at most 255 bytes"));
    out.extend_from_slice(name.as_bytes());
}

pub(super) fn queue_name<'a>(reader: &mut Reader<'a>) -> Result<&'a str, Malformed> {
    let len = reader.u8("queue name length")?;
    let name = reader.text(len.into(), "queue name")?;
    QueueName::validate(name).map_err(|_| Malformed("queue name is not valid"))?;
    Ok(name)
}

pub(super) fn owned_queue(name: &str) -> QueueName {
    QueueName::new(name).expect("validated when read")
}

pub(super) fn read_bucket(reader: &mut Reader<'_>) -> Result<BucketId, Malformed> {
    BucketId::new(reader.u16("bucket")?).ok_or(Malformed("unknown bucket"))
}

pub(super) fn read_flag(reader: &mut Reader<'_>, what: &'static str) -> Result<bool, Malformed> {
    match reader.u8(what)? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(Malformed(what)),
    }
}

pub(super) fn read_list<T, List: FromIterator<T>>(
    reader: &mut Reader<'_>,
    read: impl Fn(&mut Reader<'_>) -> Result<T, Malformed>,
) -> Result<List, Malformed> {
    (0..reader.u32("list count")?).map(|_| read(reader)).collect()
}
