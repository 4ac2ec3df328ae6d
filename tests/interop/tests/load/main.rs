//! Members under a load that lasts until the test ends. On a busy machine the load leaves no time for the test's steps,
//! so these tests run one at a time.

mod availability;
mod faults;
mod full_speed;
mod kubernetes;
mod migration;
mod why;
mod year;

static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
