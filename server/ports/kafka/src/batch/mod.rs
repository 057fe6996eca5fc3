//! Builds the records of a fetch response. The format of batches is in `kubemq_formats`.

mod compressor;
mod epoch;
mod fetched;
#[cfg(test)]
mod tests;

pub(crate) use self::compressor::Compressor;
pub(crate) use self::fetched::FetchedRecords;
