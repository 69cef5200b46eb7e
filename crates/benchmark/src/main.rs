//! `benchmark`: measures running servers, with the commands of etcd's benchmark tool.

fn main() -> std::process::ExitCode {
    benchmark::command::main()
}
