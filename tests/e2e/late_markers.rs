//! Markers of a transaction coordinator that was replaced end no later transaction.
