//! Project tasks: `cargo xtask <task>`; one file per task.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "only developers use this program")]
mod bench;
mod cluster;
mod dist;
#[cfg(feature = "generate")]
mod generate;
#[cfg(feature = "generate")]
mod kubernetes_schema;
mod mutants;
mod pgo;
mod sim;
mod tidy;
mod torture;

fn main() -> std::process::ExitCode {
    let task = std::env::args().nth(1).unwrap_or_default();
    let result = match task.as_str() {
        #[cfg(feature = "generate")]
        "generate" => generate::run(),
        #[cfg(feature = "generate")]
        "kubernetes-schema" => kubernetes_schema::run(),
        "bench" => bench::run(std::env::args().skip(2)),
        "cluster" => cluster::run(std::env::args().skip(2)),
        "dist" => dist::run(std::env::args().skip(2)),
        "notices" => dist::print_notices(),
        "mutants" => mutants::run(std::env::args().skip(2)),
        "pgo" => pgo::run(std::env::args().skip(2)),
        "quick" => torture::build().map(|dir| println!("{}", dir.display())),
        "sim" => sim::run(std::env::args().skip(2), &["--seed"]),
        "soak" => sim::run(std::env::args().skip(2), &["--minutes"]),
        "tidy" => tidy::run(),
        "torture" => torture::run(std::env::args().skip(2)),
        _ => Err(
            "tasks: bench, cluster, dist, mutants, notices, pgo, quick, sim, soak, tidy, torture; cargo generate, cargo kubernetes-schema"
                .into(),
        ),
    };
    match result {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask {task}: {error}");
            std::process::ExitCode::FAILURE
        }
    }
}
