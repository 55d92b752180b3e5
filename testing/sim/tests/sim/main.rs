//! Runs the simulator: recorded seeds, and situations that random seeds hardly ever reach.

mod clocks;
mod forming;
mod scenarios;
mod seeds;
mod shares;
mod shrinking;
