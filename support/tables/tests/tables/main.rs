//! Tables of text, as their readers see them.

mod doubts;
mod encodings;
mod headers;
mod saved;
mod shortcuts;
