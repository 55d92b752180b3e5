//! What the three actions for batches share. Their entries succeed or fail one by one.

use serde_json::{Value, json};

use super::Output;
use crate::error::{Error, ErrorShape};
use crate::input::Input;
use crate::names::{NAME_RULE, is_name};

const ENTRIES_MAX: usize = 10;

/// Takes the entries of a batch. Returns their ids, and their other fields.
pub(super) fn entries(input: &mut Input) -> Result<(Vec<String>, Vec<Input>), Error> {
    let mut entries: Vec<Input> = input.or_empty("Entries")?;
    if entries.is_empty() {
        return Err(ErrorShape::EmptyBatchRequest.because("The batch must have at least one entry."));
    }
    if entries.len() > ENTRIES_MAX {
        let what = format!("The batch has {} entries, and the limit is {ENTRIES_MAX}.", entries.len());
        return Err(ErrorShape::TooManyEntriesInBatchRequest.because(what));
    }

    let mut ids = Vec::new();
    for entry in &mut entries {
        let id: String = entry.or_empty("Id")?;
        if !is_name(&id) {
            return Err(ErrorShape::InvalidBatchEntryId
                .because(format!("The Id of an entry is invalid. {NAME_RULE}.")));
        }
        if ids.contains(&id) {
            return Err(ErrorShape::BatchEntryIdsNotDistinct.because(format!("Id {id} is repeated.")));
        }
        ids.push(id);
    }
    Ok((ids, entries))
}

pub(super) fn answer(ids: Vec<String>, outputs: Vec<Output>) -> Output {
    // Many programs never look at the failed entries. An error of the whole call is repeated by their SDK.
    let will_pass = |output: &Output| output.as_ref().is_err_and(|error| error.shape.will_pass());
    if outputs.iter().all(will_pass) {
        return outputs.into_iter().collect();
    }

    let mut successful: Vec<Value> = Vec::new();
    let mut failed = Vec::new();
    for (id, output) in ids.into_iter().zip(outputs) {
        match output {
            Ok(mut fields) => {
                fields["Id"] = id.into();
                successful.push(fields);
            }
            Err(Error { shape, message }) => {
                failed.push(json!({ "Id": id, "SenderFault": !shape.will_pass(), "Code": shape.code(), "Message": message }));
            }
        }
    }
    Ok(json!({ "Successful": successful, "Failed": failed }))
}
