//! What comes from BookKeeper: the metadata of a ledger, and its entries.

use bytes::Bytes;
use thetis_bookkeeper::client::Ledger;
use thetis_bookkeeper::layout::Layout;

/// The input as metadata, and its lines as the entries of a file.
pub fn ledger(input: &[u8]) {
    if let Ok(ledger) = Ledger::decode(0, &[b"BookieMetadataFormatVersion\t3\n", input].concat(), 0)
    {
        assert!(!ledger.ensemble().1.is_empty());
        let _ = ledger.verify(Bytes::copy_from_slice(input));
    }
    let mut layout = Layout::default();
    for (id, entry) in (0..).zip(input.split(|byte| *byte == b'\n')) {
        let _ = layout.apply((0, id), entry);
    }
    assert!(layout.pieces(0..u64::MAX).is_sorted_by(|one, next| one.range.end <= next.range.start));
}
