//! The values of the rows with settings for single groups. The rows of the groups themselves are in `fair`.

use crate::codec::{ByteReader, MalformedBytes};
use crate::settings::GroupSettings;

const VERSION: u8 = 1;

/// Appends the value of a row with the settings of a group.
pub(crate) fn write_group_settings(settings: &GroupSettings, out: &mut Vec<u8>) {
    out.push(VERSION);
    settings.put(out);
}

pub(crate) fn read_group_settings(value: &[u8]) -> Result<GroupSettings, MalformedBytes> {
    let mut reader = ByteReader::new(value);
    if reader.u8("group settings version")? != VERSION {
        return Err(MalformedBytes("unknown group settings version"));
    }
    let settings = GroupSettings::read(&mut reader)?;
    reader.end("trailing bytes in the settings of a group")?;
    Ok(settings)
}
