//! The documented bytes, and what is refused.

use super::*;

const CLUSTER: ClusterId = ClusterId(0x0102);
const MEMBER: MemberId = MemberId(3);

async fn heard<T>(bytes: &[u8], read: impl AsyncFnOnce(&mut &[u8]) -> T) -> T {
    read(&mut { bytes }).await
}

/// The example of `docs/design/peer-port.md`.
#[tokio::test]
async fn greetings_have_the_documented_bytes() {
    let hello = Hello { cluster: Some(CLUSTER), to: Some(MEMBER) };
    let mut bytes = Vec::new();
    hello.write(&mut bytes).await.unwrap();
    let mut expected = b"THMD\x01\0\x01\0\x02\x01".to_vec();
    expected.resize(24, 0);
    expected.push(3);
    expected.resize(HELLO_BYTES, 0);
    assert_eq!(bytes, expected);
    assert_eq!(heard(&bytes, async |it| Hello::read(it).await.unwrap()).await, Some(hello));
    // A node of a later release, which speaks this version, too.
    bytes[6] = 9;
    assert_eq!(heard(&bytes, async |it| Hello::read(it).await.unwrap()).await, Some(hello));
    // A node that speaks later versions only.
    bytes[4] = 9;
    bytes[6] = 9;
    assert_eq!(heard(&bytes, async |it| Hello::read(it).await.unwrap()).await, None);
    let welcome = Welcome { verdict: Verdict::OtherMember, cluster: CLUSTER, member: MEMBER };
    let mut bytes = Vec::new();
    welcome.write(&mut bytes).await.unwrap();
    assert_eq!((bytes.len(), bytes[4]), (WELCOME_BYTES, 1));
    assert_eq!(heard(&bytes, async |it| Welcome::read(it).await.unwrap()).await, welcome);
    let refused = heard(&[b"THMD\x01\0\x04\0".as_slice(), &[0; 24]].concat(), async |it| {
        Welcome::read(it).await.unwrap()
    })
    .await;
    assert_eq!(refused.verdict, Verdict::Encrypted);
    assert!(
        heard(b"HTTP/1.1 400 Bad Request and more", async |it| Welcome::read(it).await)
            .await
            .is_err()
    );
}

#[test]
fn strangers_are_turned_away() {
    let hello = |cluster, to| Hello { cluster, to }.judge(CLUSTER, MEMBER);
    assert_eq!(hello(Some(CLUSTER), Some(MEMBER)), Verdict::Agreed);
    assert_eq!(hello(Some(CLUSTER), None), Verdict::Agreed);
    assert_eq!(hello(None, None), Verdict::Agreed);
    assert_eq!(hello(Some(ClusterId(9)), Some(MEMBER)), Verdict::OtherCluster);
    assert_eq!(hello(Some(CLUSTER), Some(MemberId(9))), Verdict::OtherMember);
}

#[tokio::test]
async fn a_message_arrives_whole_or_not_at_all() {
    let mut bytes = Vec::new();
    write(&mut bytes, b"first").await.unwrap();
    write(&mut bytes, b"").await.unwrap();
    assert_eq!(bytes[..HEADER_BYTES + 5], *b"\x05\0\0\0\x50\xa1\x3e\x8afirst");
    let mut stream = bytes.as_slice();
    assert_eq!(read(&mut stream).await.unwrap(), Some(b"first".to_vec()));
    assert_eq!(read(&mut stream).await.unwrap(), Some(Vec::new()));
    assert_eq!(read(&mut stream).await.unwrap(), None);
    for cut in 1..HEADER_BYTES + 5 {
        assert!(heard(&bytes[..cut], async |it| read(it).await).await.is_err(), "cut at {cut}");
    }
    bytes[HEADER_BYTES] ^= 1;
    assert!(heard(&bytes, async |it| read(it).await).await.is_err());
    // A length that no message has takes no memory.
    assert!(heard(&[0xff; HEADER_BYTES], async |it| read(it).await).await.is_err());
    assert!(write(&mut Vec::new(), &vec![0; MESSAGE_BYTES_MAX + 1]).await.is_err());
}
