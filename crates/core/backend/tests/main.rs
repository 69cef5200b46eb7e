//! The backend against a model, under crashes and damage, and beside Go etcd.

mod checksums;
mod crash;
mod go;
mod hostile;
mod layout;
mod model;
mod seeds;
mod space;
mod views;
