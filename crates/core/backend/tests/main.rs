//! The backend against a model, under crashes and damage, and beside Go etcd.

mod crash;
mod go;
mod hostile;
mod model;
mod seeds;
mod space;
mod views;
