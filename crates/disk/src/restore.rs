//! What a restore changes in a saved database, so that it becomes the database of a new cluster.

use std::ops::ControlFlow;

use kvorum_api::Position;
use kvorum_store::keyspace::{members, meta};
use kvorum_store::{Backend, BackendError, Bucket, Member, Operation};

/// Returns the writes that turn `database` into the database of a new cluster. They replace the old cluster's members
/// by `founders`, forget its removed members, and set the consistent index and the term to `position`.
pub fn database_changes(
    database: &dyn Backend,
    founders: &[Member],
    position: Position,
) -> Result<Vec<Operation>, BackendError> {
    let mut operations = Vec::new();
    database.read(&mut |transaction| {
        [Bucket::Members, Bucket::MembersRemoved].into_iter().try_for_each(|bucket| {
            transaction.scan(bucket, &[], None, &mut |key, _| {
                operations.push(Operation::Delete { bucket, key: key.into() });
                ControlFlow::Continue(())
            })
        })
    })?;

    let mut put = |bucket, key: &[u8], value| operations.push(Operation::Put { bucket, key: key.into(), value });
    for founder in founders {
        put(Bucket::Members, &members::key(founder.id), members::value(founder));
    }
    put(Bucket::Meta, meta::CONSISTENT_INDEX, meta::number(position.index.0));
    put(Bucket::Meta, meta::TERM, meta::number(position.term.0));
    Ok(operations)
}
