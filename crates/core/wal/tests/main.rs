//! The log against a model, under crashes and damage, and beside Go etcd.

mod codec;
mod crash;
mod damage;
mod go;
mod golden;
mod model;
mod received;
mod rules;
mod snap;
