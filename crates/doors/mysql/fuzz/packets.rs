//! A fuzz target for everything that decodes the packets of clients. No input may cause a panic or take much memory.
#![no_main]

#[allow(dead_code)]
#[path = "../src/wire/decode.rs"]
mod decode;

libfuzzer_sys::fuzz_target!(|payload: &[u8]| {
    decode::login(payload);
    if let Some(decode::Command::Execute { id, parameters }) = decode::command(payload) {
        // The id stands for what was prepared: the number of parameters, and which of them was sent before.
        let [count, sent, split, _] = id.to_le_bytes().map(usize::from);
        let (first, second) = parameters.split_at(split.min(parameters.len()));
        let mut types = Vec::new();
        for run in [first, second] {
            let values = decode::parameters(run, count, &mut types, |at| (at == sent).then(Vec::new));
            assert!(values.is_none_or(|values| values.len() == count));
        }
    }
});
