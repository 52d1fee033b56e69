//! Tests of a single member, of clusters described by text files, and of clusters with random events.

mod cluster;
mod flow;
mod member;
mod offers;
mod random;
mod repair;
mod scenarios;
mod sole_voter;
