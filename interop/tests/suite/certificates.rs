//! Certificates and keys as people make them.
