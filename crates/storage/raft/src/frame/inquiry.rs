//! The exchange by which a node without a cluster asks a seed about its cluster (docs/design/peer-port.md). It has the
//! form of the metadata service's greeting, so a member of any release responds with its usual welcome.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};

use super::{
    HELLO_BYTES, VERSION_MAX, VERSION_MIN, Verdict, WELCOME_BYTES, Welcome, greeting, number,
    read_greeting, write_greeting,
};
use crate::types::ClusterId;

/// The byte of a hello that is 1 in an inquiry.
const INQUIRY_AT: usize = 32;

/// The verdict of a node without a cluster. Only an inquiry gets it.
const NO_CLUSTER: u8 = 5;

/// What a node without a cluster can contribute to a new one, in the order of preference for the founder. The numbers
/// are on the wire.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Standing {
    /// It has data from running alone, so it has to be the founder.
    HasData = 1,
    /// Its directory is empty.
    Empty = 2,
    /// It joins a new cluster, but founds none.
    OnlyJoins = 3,
    /// It has evidence of an earlier cluster, so no new one may be founded.
    KnowsCluster = 4,
}

/// A node without a cluster, as it describes itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Unformed {
    pub(crate) standing: Standing,
    /// Random, for the life of the process. A node recognises itself among its seeds by it.
    pub(crate) token: u64,
    /// The token of the seed that it wants as the founder; zero for none.
    pub(crate) choice: u64,
}

/// A seed's response to an inquiry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Seed {
    Member(ClusterId),
    Unformed(Unformed),
}

/// What has connected to a node without a cluster.
pub(crate) enum Caller {
    Inquirer,
    /// A member of some cluster.
    Member,
    /// A node that wants to join and knows no inquiry.
    Other,
}

impl Caller {
    pub(crate) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Caller> {
        let bytes: [u8; HELLO_BYTES] = read_greeting(stream).await?;
        Ok(match (number(&bytes, 8, 16), bytes[INQUIRY_AT]) {
            (0, 1) => Caller::Inquirer,
            (0, _) => Caller::Other,
            _ => Caller::Member,
        })
    }
}

impl Unformed {
    pub(crate) async fn write(self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let mut bytes = greeting::<WELCOME_BYTES>(VERSION_MAX, NO_CLUSTER.into());
        bytes[8] = self.standing as u8;
        bytes[16..24].copy_from_slice(&self.choice.to_le_bytes());
        bytes[24..].copy_from_slice(&self.token.to_le_bytes());
        write_greeting(stream, &bytes).await
    }
}

/// Asks the node at the other end.
pub(crate) async fn inquire(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> io::Result<Seed> {
    let mut hello = greeting::<HELLO_BYTES>(VERSION_MIN, VERSION_MAX);
    hello[INQUIRY_AT] = 1;
    write_greeting(stream, &hello).await?;

    let bytes: [u8; WELCOME_BYTES] = read_greeting(stream).await?;
    let welcome = Welcome::read(&mut &bytes[..]).await?;
    if bytes[6] != NO_CLUSTER {
        return match welcome.verdict {
            Verdict::Agreed => Ok(Seed::Member(welcome.cluster)),
            refused => Err(io::Error::new(io::ErrorKind::ConnectionRefused, refused)),
        };
    }
    let standing = match bytes[8] {
        1 => Standing::HasData,
        2 => Standing::Empty,
        3 => Standing::OnlyJoins,
        // One of a later release, too: that founds nothing by mistake.
        _ => Standing::KnowsCluster,
    };
    let choice = u64::try_from(number(&bytes, 16, 8)).expect("eight bytes");
    Ok(Seed::Unformed(Unformed { standing, token: welcome.member.0, choice }))
}
