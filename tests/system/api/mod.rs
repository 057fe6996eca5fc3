//! The management API.

mod channels;
mod one_view;
