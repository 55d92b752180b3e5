//! The bytes of fields that many commands have: names of queues, buckets, flags and lists.

use z4_types::{BucketId, ByteReader, MalformedBytes, QueueName};

pub(super) fn put_queue(out: &mut Vec<u8>, queue: &QueueName) {
    let name = queue.as_str();
    out.push(u8::try_from(name.len()).expect("a queue name has at most 255 bytes"));
    out.extend_from_slice(name.as_bytes());
}

pub(super) fn queue_name<'a>(reader: &mut ByteReader<'a>) -> Result<&'a str, MalformedBytes> {
    let len = reader.u8("queue name length")?;
    let name = reader.text(len.into(), "queue name")?;
    QueueName::validate(name).map_err(|_| MalformedBytes("queue name is not valid"))?;
    Ok(name)
}

pub(super) fn owned_queue(name: &str) -> QueueName {
    QueueName::new(name).expect("validated when read")
}

pub(super) fn read_bucket(reader: &mut ByteReader<'_>) -> Result<BucketId, MalformedBytes> {
    BucketId::new(reader.u16("bucket")?).ok_or(MalformedBytes("unknown bucket"))
}

pub(super) fn read_flag(reader: &mut ByteReader<'_>, what: &'static str) -> Result<bool, MalformedBytes> {
    match reader.u8(what)? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(MalformedBytes(what)),
    }
}

pub(super) fn read_list<T, List: FromIterator<T>>(
    reader: &mut ByteReader<'_>,
    read: impl Fn(&mut ByteReader<'_>) -> Result<T, MalformedBytes>,
) -> Result<List, MalformedBytes> {
    (0..reader.u32("list count")?).map(|_| read(reader)).collect()
}
