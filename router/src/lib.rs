//! Weft's daemon: the shell that runs the engine on a real host, with its links, its files and its servers.

pub mod daemon;
