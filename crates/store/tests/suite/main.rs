//! Tests of the store through its public interface.

mod apply;
mod bulk;
mod changes;
mod checks;
mod counts;
mod encoding;
mod folders;
mod gaps;
mod membership;
mod model;
mod readers;
mod replies;
mod restore;
mod scenarios;
mod slow_readers;
mod space;
mod support;
mod text;
