//! The messages of `google.bigtable.v2` and `google.bigtable.admin.v2`, with the fields that are used here.

use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub(super) struct ReadRowsRequest {
    #[prost(string, tag = "1")]
    pub(super) table_name: String,
    #[prost(message, optional, tag = "2")]
    pub(super) rows: Option<RowSet>,
    #[prost(message, optional, tag = "3")]
    pub(super) filter: Option<RowFilter>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct RowSet {
    #[prost(string, repeated, tag = "1")]
    pub(super) row_keys: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct RowFilter {
    #[prost(string, tag = "6")]
    pub(super) column_qualifier_regex_filter: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ReadRowsResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) chunks: Vec<CellChunk>,
}

/// A cell or a part of one. It omits what is the same as in the chunk before it.
#[derive(Clone, PartialEq, Message)]
pub(super) struct CellChunk {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) row_key: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    pub(super) family_name: Option<String>,
    #[prost(message, optional, tag = "3")]
    pub(super) qualifier: Option<Vec<u8>>,
    #[prost(int64, tag = "4")]
    pub(super) timestamp_micros: i64,
    #[prost(bytes = "vec", tag = "6")]
    pub(super) value: Vec<u8>,
    /// Not zero if the value continues in the next chunk.
    #[prost(int32, tag = "7")]
    pub(super) value_size: i32,
    #[prost(bool, tag = "8")]
    pub(super) reset_row: bool,
    #[prost(bool, tag = "9")]
    pub(super) commit_row: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct MutateRowsRequest {
    #[prost(string, tag = "1")]
    pub(super) table_name: String,
    #[prost(message, repeated, tag = "2")]
    pub(super) entries: Vec<RowEntry>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct RowEntry {
    #[prost(string, tag = "1")]
    pub(super) row_key: String,
    #[prost(message, repeated, tag = "2")]
    pub(super) mutations: Vec<Mutation>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Mutation {
    #[prost(message, optional, tag = "1")]
    pub(super) set_cell: Option<SetCell>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct SetCell {
    #[prost(string, tag = "1")]
    pub(super) family_name: String,
    #[prost(string, tag = "2")]
    pub(super) column_qualifier: String,
    #[prost(int64, tag = "3")]
    pub(super) timestamp_micros: i64,
    #[prost(string, tag = "4")]
    pub(super) value: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct MutateRowsResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) entries: Vec<EntryResult>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct EntryResult {
    #[prost(uint64, tag = "1")]
    pub(super) index: u64,
    #[prost(message, optional, tag = "2")]
    pub(super) status: Option<EntryStatus>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct EntryStatus {
    #[prost(int32, tag = "1")]
    pub(super) code: i32,
    #[prost(string, tag = "2")]
    pub(super) message: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ListTablesResponse {
    /// A table's first field is its name.
    #[prost(message, repeated, tag = "1")]
    pub(super) tables: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct CreateTableRequest {
    #[prost(string, tag = "1")]
    pub(super) parent: String,
    #[prost(string, tag = "2")]
    pub(super) table_id: String,
    #[prost(message, optional, tag = "3")]
    pub(super) table: Option<()>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ModifyColumnFamiliesRequest {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(message, repeated, tag = "2")]
    pub(super) modifications: Vec<Modification>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Modification {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(message, optional, tag = "2")]
    pub(super) create: Option<()>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct DropRowRangeRequest {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) row_key_prefix: String,
}
