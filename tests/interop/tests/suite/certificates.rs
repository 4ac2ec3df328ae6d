//! Certificates and keys as people make them: generated ones with Go's verdict (`verdicts`), and those of OpenSSL with
//! running programs (`programs`).

mod programs;
mod verdicts;
