//! Fuzz target for gossip messages. Run by the test below and by `make fuzz` (tests/fuzz).

use crate::encoding;

/// Checks that decoding does not amplify its input and that decoded values round-trip.
pub fn gossip_message(input: &[u8]) {
    if let Some(message) = encoding::decode(input) {
        // Each entry needs at least one byte for the name's length and one for a number.
        assert!(
            message.entries() * 2 <= input.len(),
            "{} entries of {} bytes",
            message.entries(),
            input.len()
        );
        let written = encoding::encode(&message);
        let again = encoding::decode(&written).expect("encoded messages decode");
        assert_eq!(encoding::encode(&again), written);
    }
    if let Some(messages) = encoding::decode_all(input) {
        assert!(messages.len() * 4 <= input.len(), "{} messages of {} bytes", messages.len(), input.len());
        let written = encoding::encode_all(&messages);
        let again = encoding::decode_all(&written).expect("encoded messages decode");
        assert_eq!(encoding::encode_all(&again), written);
    }
    if let Some(identity) = encoding::decode_identity(input)
        && let Ok(written) = encoding::encode_identity(&identity)
    {
        assert!(written.len() <= 512, "it fits memberlist's metadata");
        assert_eq!(encoding::decode_identity(&written), Some(identity));
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_message() {
        piko_test_mutate::run("gossip_message", super::gossip_message);
    }
}
