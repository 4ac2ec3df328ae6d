//! Addresses, proxies and clients as people have them.
