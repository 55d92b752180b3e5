//! Encoding and decoding returns the same value. Other bytes are refused, and none cause a panic.

use proptest::prelude::*;

use super::{any_command, registry};
use crate::{Registry, RegistryCommand};

proptest! {
    #[test]
    fn commands_can_be_decoded_and_shorter_or_longer_bytes_are_refused(command in any_command()) {
        let mut bytes = command.encode();
        prop_assert_eq!(RegistryCommand::decode(&bytes), Ok(command));
        for cut in 0..bytes.len() {
            prop_assert!(RegistryCommand::decode(&bytes[..cut]).is_err());
        }
        bytes.push(0);
        prop_assert!(RegistryCommand::decode(&bytes).is_err());
    }

    #[test]
    fn registries_can_be_decoded_and_shorter_or_longer_bytes_are_refused(
        commands in proptest::collection::vec(any_command(), 0..20),
    ) {
        let mut registry = registry(3);
        for command in &commands {
            let _ = registry.apply(command);
        }
        let mut bytes = registry.encode();
        prop_assert_eq!(Registry::decode(&bytes), Ok(registry));
        for cut in 0..bytes.len() {
            prop_assert!(Registry::decode(&bytes[..cut]).is_err());
        }
        bytes.push(0);
        prop_assert!(Registry::decode(&bytes).is_err());
    }

    #[test]
    fn each_value_has_only_one_encoding(
        commands in proptest::collection::vec(any_command(), 0..10),
        at in any::<prop::sample::Index>(),
        to in any::<u8>(),
    ) {
        let mut registry = registry(3);
        for command in &commands {
            let _ = registry.apply(command);
            let mut bytes = command.encode();
            let len = bytes.len();
            bytes[at.index(len)] = to;
            if let Ok(other) = RegistryCommand::decode(&bytes) {
                prop_assert_eq!(other.encode(), bytes);
            }
        }
        let mut bytes = registry.encode();
        let len = bytes.len();
        bytes[at.index(len)] = to;
        if let Ok(other) = Registry::decode(&bytes) {
            // The decoded registry may break its invariants. The check must report that without a panic.
            let _ = other.check();
            if other.hosts.windows(2).all(|pair| pair[0].id < pair[1].id) {
                prop_assert_eq!(other.encode(), bytes);
            }
        }
    }

    #[test]
    fn no_bytes_make_the_decoder_panic(bytes in proptest::collection::vec(any::<u8>(), 0..128)) {
        let versioned: Vec<u8> = [7, bytes.len() as u8].iter().chain(&bytes).copied().collect();
        for bytes in [&bytes, &versioned] {
            let _ = RegistryCommand::decode(bytes);
            let _ = Registry::decode(bytes);
        }
    }
}
