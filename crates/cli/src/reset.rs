//! What `group reset`, `reader reset` and `subscription reset` share: the flags for the new position, and the table of changes.
//! The first uses only Kafka's protocol, so it also works with other servers.

use clap::Args;
use thetis_admin::api::readers::ResetTarget;
use thetis_link::client::Start;

use crate::exit::Failure;
use crate::output::{self, Table};
use crate::place::Place;

#[derive(Args, Debug)]
pub(crate) struct PositionArgs {
    /// The new position: beginning, end, end-COUNT, an offset, or @TIME (RFC 3339, milliseconds since 1970, or -2h for two
    /// hours ago).
    #[arg(long, value_name = "PLACE", required_unless_present = "shift")]
    pub(crate) to: Option<Place>,
    /// Move forward by this many records, or back if it is negative; not beyond either end.
    #[arg(long, value_name = "COUNT", allow_hyphen_values = true, conflicts_with = "to")]
    #[arg(value_parser = crate::values::signed)]
    pub(crate) shift: Option<i64>,
}

impl PositionArgs {
    pub(crate) fn target(&self) -> ResetTarget {
        match self.to.map(|it| it.0) {
            None => ResetTarget::Shift(self.shift.unwrap_or(0)),
            Some(Start::Beginning) => ResetTarget::Earliest,
            Some(Start::End) => ResetTarget::Latest,
            Some(Start::BeforeEnd(count)) => ResetTarget::BeforeEnd(count.unsigned_abs()),
            Some(Start::Offset(offset)) => ResetTarget::Offset(offset.unsigned_abs()),
            Some(Start::Time(ms)) => ResetTarget::TimeMs(ms.unsigned_abs()),
        }
    }
}

/// Prints the topic, the partition, and the old and the new offset of each change.
pub(crate) fn print_changes(
    rows: impl Iterator<Item = [String; 4]>,
    is_dry_run: bool,
) -> Result<(), Failure> {
    output::text(&Table::of(&["TOPIC", "PARTITION", "FROM", "TO"], rows).text())?;
    output::end_dry_run(is_dry_run);
    Ok(())
}
