//! What decoding takes of a node: memory for one value at a time, and steps for all values of a batch. Every decoder asks here
//! before it allocates. Whether the node has room is left to a [`Supply`].

use std::fmt::{self, Write as _};

use crate::ValueError;
use crate::limits::{BYTES_PER_STEP, Steps, VALUE_MEMORY_BYTES_MAX};
use crate::value::Value;

/// What the allocator adds to an allocation, at most.
const ALLOCATION_BYTES: usize = 32;

/// Bytes and steps between two calls of the supply.
const GRANT_BYTES: usize = 256 << 10;
const GRANT_STEPS: usize = 16 << 10;

/// Bytes up to which a buffer doubles. A larger one grows by an eighth.
const DOUBLING_BYTES_MAX: usize = 1 << 20;

/// Where a [`Budget`] gets its memory and time. An error says why the work cannot go on now, and is no fault of the value.
pub trait Supply {
    /// From now on the work takes up to `bytes`. May block.
    ///
    /// # Errors
    /// There is no room.
    fn memory(&mut self, bytes: usize) -> Result<(), String>;

    /// The work takes `steps` more.
    ///
    /// # Errors
    /// It has to end.
    fn steps(&mut self, steps: usize) -> Result<(), String>;

    /// The work has freed all its memory.
    fn release(&mut self);
}

/// What a decoder does with the parts of a payload that its shape has no room for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rigor {
    /// A value that does not fit its type is an error, and Protobuf's unknown fields are skipped.
    Usual,
    /// Both are errors.
    Exact,
    /// Such a value is null, and unknown fields are skipped.
    Lenient,
}

/// The memory and the work of some values, one after the other. The default charges no node.
pub struct Budget {
    supply: Option<Box<dyn Supply>>,
    bytes_max: usize,
    /// Of the current value.
    bytes: usize,
    peak_bytes: usize,
    /// What the caller makes of the value, under limits of its own.
    output_bytes: usize,
    granted_bytes: usize,
    parts: Steps,
    steps: usize,
    granted_steps: usize,
    /// Whether the value is only checked, so that its lists and maps stay empty.
    discards: bool,
    pub(crate) rigor: Rigor,
    /// Whether the value is only shown. A timestamp with nanoseconds is then decoded as text, which can hold them.
    pub(crate) shows: bool,
    interruption: Option<String>,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget::new(VALUE_MEMORY_BYTES_MAX, None)
    }
}

impl Budget {
    /// A budget in which one value may take `bytes_max`.
    #[must_use]
    pub fn new(bytes_max: usize, supply: Option<Box<dyn Supply>>) -> Budget {
        Budget {
            supply,
            bytes_max,
            bytes: 0,
            peak_bytes: 0,
            output_bytes: 0,
            granted_bytes: 0,
            parts: Steps::new(usize::MAX),
            steps: 0,
            granted_steps: 0,
            discards: false,
            rigor: Rigor::Usual,
            shows: false,
            interruption: None,
        }
    }

    /// Call it when a value and all that was made of it are dropped.
    ///
    /// # Errors
    /// The supply has ended the work. An error about the value then says nothing.
    #[inline]
    pub fn end_value(&mut self) -> Result<(), String> {
        self.rewind(0);
        self.output_bytes = 0;
        if self.granted_bytes > GRANT_BYTES {
            self.granted_bytes = 0;
            self.supply.iter_mut().for_each(|supply| supply.release());
        }
        self.interruption.take().map_or(Ok(()), Err)
    }

    /// The work of all values so far. A step is about one field or element, or 32 bytes of text.
    #[must_use]
    pub fn steps(&self) -> usize {
        self.steps
    }

    /// The most memory that one value has taken.
    #[must_use]
    pub fn peak_bytes(&self) -> usize {
        self.peak_bytes.max(self.bytes)
    }

    /// Counts work.
    ///
    /// # Errors
    /// The supply has ended it.
    #[inline]
    pub fn work(&mut self, steps: usize) -> Result<(), ValueError> {
        self.steps += steps;
        if self.steps > self.granted_steps { self.grant_steps() } else { Ok(()) }
    }

    /// Charges memory for what the caller makes of the value. It does not count against the value's limit.
    ///
    /// # Errors
    /// The supply has no room.
    #[inline]
    pub fn take_for_output(&mut self, bytes: usize) -> Result<(), ValueError> {
        self.output_bytes += bytes;
        self.take(0)
    }

    /// What [`Budget::take_for_output`] has charged for the current value.
    #[must_use]
    pub fn output_bytes(&self) -> usize {
        self.output_bytes
    }

    /// Charges memory for the value.
    ///
    /// # Errors
    /// The value is over its limit, or the supply has no room.
    #[inline]
    pub fn take(&mut self, bytes: usize) -> Result<(), ValueError> {
        if self.bytes + bytes + self.output_bytes > self.granted_bytes {
            self.grant_memory(self.bytes + bytes)?;
        }
        self.bytes += bytes;
        Ok(())
    }

    #[cold]
    fn grant_memory(&mut self, bytes: usize) -> Result<(), ValueError> {
        if bytes > self.bytes_max {
            self.parts.exhaust();
            return Err(ValueError(format!(
                "decoding the value takes more than {} MiB of memory, the limit that follows from node.memory: split it",
                self.bytes_max >> 20
            )));
        }
        let wanted = (bytes + self.output_bytes).next_multiple_of(GRANT_BYTES).min(self.bytes_max);
        if wanted > self.granted_bytes {
            self.ask(|supply| supply.memory(wanted))?;
            self.granted_bytes = wanted;
        }
        Ok(())
    }

    #[cold]
    fn grant_steps(&mut self) -> Result<(), ValueError> {
        let more = self.steps + GRANT_STEPS - self.granted_steps;
        self.ask(|supply| supply.steps(more))?;
        self.granted_steps += more;
        Ok(())
    }

    fn ask(
        &mut self,
        request: impl FnOnce(&mut dyn Supply) -> Result<(), String>,
    ) -> Result<(), ValueError> {
        let Some(supply) = &mut self.supply else { return Ok(()) };
        request(&mut **supply).map_err(|why| {
            self.parts.exhaust();
            ValueError(self.interruption.insert(why).clone())
        })
    }

    /// Begins to read a payload, whose size decides how many parts it may have.
    #[inline]
    pub(crate) fn begin(&mut self, payload: &[u8]) -> Result<(), ValueError> {
        self.allow(Steps::for_payload(payload.len()));
        self.work(1 + payload.len() / BYTES_PER_STEP)
    }

    pub(crate) fn allow(&mut self, parts: Steps) {
        self.parts = parts;
    }

    /// Counts fields and elements of the value. Absent ones count too: two bytes can be a record of any width.
    #[inline]
    pub(crate) fn spend(&mut self, parts: usize) -> Result<(), ValueError> {
        if self.parts.spend(parts) { self.work(parts) } else { Err(too_many_parts()) }
    }

    /// Whether the value has reached a limit, so that another way to read it would not help.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.parts.is_exhausted()
    }

    /// The memory of the value so far, for [`Budget::rewind`].
    #[inline]
    pub(crate) fn mark(&self) -> usize {
        self.bytes
    }

    /// What was charged since `mark` is freed. The supply keeps it granted until the value ends.
    #[inline]
    pub(crate) fn rewind(&mut self, mark: usize) {
        self.peak_bytes = self.peak_bytes();
        self.bytes = mark;
    }

    #[inline]
    pub(crate) fn free(&mut self, bytes: usize) {
        self.rewind(self.bytes - bytes);
    }

    /// Charges one allocation.
    #[inline]
    pub(crate) fn allocate(&mut self, bytes: usize) -> Result<(), ValueError> {
        self.take(if bytes == 0 { 0 } else { bytes + ALLOCATION_BYTES })
    }

    /// Decodes as a stream: each element of a list or a map is dropped as soon as it is read.
    pub(crate) fn discarding<T>(
        &mut self,
        decode: impl FnOnce(&mut Budget) -> Result<T, ValueError>,
    ) -> Result<(), ValueError> {
        let mark = self.mark();
        self.discards = true;
        let outcome = decode(self).map(drop);
        self.discards = false;
        self.rewind(mark);
        outcome
    }

    pub(crate) fn discards(&self) -> bool {
        self.discards
    }

    /// The outcome for a value that was read to its end, and does not fit its type.
    #[cold]
    pub(crate) fn unfit<E>(&self, error: E) -> Result<Value<'static>, E> {
        let is_null = self.rigor == Rigor::Lenient && !self.is_exhausted();
        if is_null { Ok(Value::Null) } else { Err(error) }
    }

    /// Adds an element, which was built since `mark`, to a list or a map of the value.
    #[inline]
    pub(crate) fn add<T>(
        &mut self,
        all: &mut Vec<T>,
        element: T,
        mark: usize,
    ) -> Result<(), ValueError> {
        if self.discards {
            self.rewind(mark);
            return Ok(());
        }
        self.push(all, element)
    }

    #[inline]
    pub(crate) fn push<T>(&mut self, all: &mut Vec<T>, element: T) -> Result<(), ValueError> {
        if all.len() == all.capacity() {
            self.reserve(all, 4)?;
        }
        all.push(element);
        Ok(())
    }

    #[inline]
    pub(crate) fn with_capacity<T>(&mut self, count: usize) -> Result<Vec<T>, ValueError> {
        self.allocate(count * size_of::<T>())?;
        Ok(Vec::with_capacity(count))
    }

    pub(crate) fn reserve<T>(&mut self, all: &mut Vec<T>, more: usize) -> Result<(), ValueError> {
        if all.len() + more > all.capacity() {
            let capacity = self.grow(all.capacity(), all.len() + more, size_of::<T>())?;
            all.reserve_exact(capacity - all.len());
        }
        Ok(())
    }

    /// Charges the growth of a buffer, and returns its new capacity.
    fn grow(&mut self, capacity: usize, needed: usize, size: usize) -> Result<usize, ValueError> {
        let step = if capacity * size < DOUBLING_BYTES_MAX { capacity } else { capacity / 8 };
        let grown = needed.max(capacity + step);
        self.allocate((grown - capacity) * size).map(|()| grown)
    }

    #[inline]
    pub(crate) fn append(&mut self, text: &mut String, more: &str) -> Result<(), ValueError> {
        let needed = text.len() + more.len();
        if needed > text.capacity() {
            self.grow_text(text, needed)?;
        }
        text.push_str(more);
        Ok(())
    }

    #[cold]
    fn grow_text(&mut self, text: &mut String, needed: usize) -> Result<(), ValueError> {
        let capacity = self.grow(text.capacity(), needed.max(ALLOCATION_BYTES), 1)?;
        // Most pieces are a few bytes, so a byte is more work than in a copy.
        self.work((capacity - text.capacity()) / 8)?;
        text.reserve_exact(capacity - text.len());
        Ok(())
    }

    pub(crate) fn write(
        &mut self,
        text: &mut String,
        more: &dyn fmt::Display,
    ) -> Result<(), ValueError> {
        let mut output = Output { budget: self, text, outcome: Ok(()) };
        let _in_outcome = write!(output, "{more}");
        output.outcome
    }

    pub(crate) fn print(&mut self, shown: &dyn fmt::Display) -> Result<String, ValueError> {
        let mut text = String::new();
        self.write(&mut text, shown).map(|()| text)
    }
}

struct Output<'a> {
    budget: &'a mut Budget,
    text: &'a mut String,
    outcome: Result<(), ValueError>,
}

impl fmt::Write for Output<'_> {
    fn write_char(&mut self, sign: char) -> fmt::Result {
        if self.text.capacity() - self.text.len() < sign.len_utf8() {
            return self.write_str(sign.encode_utf8(&mut [0; 4]));
        }
        self.text.push(sign);
        Ok(())
    }

    fn write_str(&mut self, more: &str) -> fmt::Result {
        self.budget.append(self.text, more).map_err(|error| {
            self.outcome = Err(error);
            fmt::Error
        })
    }
}

#[cold]
fn too_many_parts() -> ValueError {
    ValueError(
        "the value has too many fields and elements for its size, absent ones included: split it"
            .into(),
    )
}
