//! Backups in S3: MinIO and scripted servers on loopback. Endpoint and credentials are always set.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Stdio;

use backup::Objects;
use cluster::{Process, eventually, free_port, process};
use objects::{Environment, Remote};

use super::backup::{health, start, wait_shipped};
use super::fixture::{ctl, etcdutl, run};

const URL: &str = "s3://bucket/a prefix/";
const ID: &str = "test-access-id";
const SECRET: &str = "test-secret-key";

/// Starts MinIO with TLS and one bucket. Its certificate is `dir/public.crt`.
fn minio(dir: &Path, address: &str) -> Process {
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=minio \
                   -addext subjectAltName=IP:127.0.0.1 -keyout private.key -out public.crt";
    run(Path::new("openssl"), &Vec::from_iter(request.split(' ')), dir);
    std::fs::create_dir_all(dir.join("minio/bucket")).unwrap();
    let mut command = process::command("minio");
    command.args(["server", "--quiet", "--certs-dir=.", "--address", address, "minio"]).current_dir(dir);
    command.envs([("MINIO_ROOT_USER", ID), ("MINIO_ROOT_PASSWORD", SECRET)]).env("HOME", dir);
    command.envs(["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"].map(|name| (name, "off")));
    Process::spawn(command.stdout(Stdio::null())).unwrap()
}

fn variables(endpoint: &str) -> Vec<(&str, &str)> {
    vec![
        ("AWS_ENDPOINT_URL", endpoint),
        ("AWS_ACCESS_KEY_ID", ID),
        ("AWS_SECRET_ACCESS_KEY", SECRET),
        ("ETCD_BACKUP_URL", URL),
    ]
}

fn remote(variables: &[(&str, &str)]) -> Remote {
    let variables = variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    Remote::open(URL, Environment { variables, allows_metadata: false }).unwrap()
}

#[test]
#[ignore = "external: minio, openssl"]
fn minio_holds_a_backup_and_its_outage_blocks_neither_writes_nor_a_stop() {
    let (scratch, address) = (tempfile::tempdir().unwrap(), format!("127.0.0.1:{}", free_port()));
    let dir = scratch.path();
    let minio = minio(dir, &address);
    let (endpoint, ca_file) = (format!("https://{address}"), dir.join("public.crt"));
    let variables = [variables(&endpoint), vec![("AWS_CA_BUNDLE", ca_file.to_str().unwrap())]].concat();
    check_requests(&remote(&variables));

    let mut cluster = start(dir, 1, &variables);
    wait_shipped(&cluster);
    minio.signal("STOP");
    ctl(&cluster, &["put", "during", "outage"]);
    eventually("the lag grows", || health(&cluster, 0)["lag_seconds"].as_f64() > Some(0.3));
    cluster.members[0].stop().unwrap();
    minio.signal("CONT");
    cluster.restart(0).unwrap();
    wait_shipped(&cluster);
    for (name, expected) in
        [("verify", "no problems found up to revision 2 of "), ("log", "revision 2 put \"during\"\n")]
    {
        let mut command = process::command(etcdutl());
        command.args(["backup", name, URL, "--key-file=key"]).envs(variables.clone()).current_dir(dir);
        let output = process::output(&mut command, "").unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
    }
    let log = std::fs::read_to_string(&cluster.members[0].log).unwrap();
    assert!(!log.contains(ID) && !log.contains(SECRET));
}

/// Checks conditional writes, and listings and deletes of more objects than one request can carry.
fn check_requests(remote: &Remote) {
    eventually("MinIO is ready", || remote.list("", "").is_ok());
    let names = Vec::from_iter((0..1003).map(|number| format!("dir/{number:04}")));
    names.iter().for_each(|name| assert!(remote.create(name, "first".into()).unwrap()));
    assert!(!remote.create(&names[0], "second".into()).unwrap());
    assert_eq!(remote.get(&names[0]).unwrap().unwrap(), "first");
    assert!(remote.list("dir", &names[0]).unwrap().iter().map(|object| &object.name).eq(&names[1..]));
    remote.delete(&names).unwrap();
    assert_eq!(remote.get(&names[0]).unwrap(), None);
}

#[test]
fn requests_are_retried_and_errors_do_not_quote_credentials() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let remote = remote(&variables(&format!("http://{}", listener.local_addr().unwrap())));
    let server = std::thread::spawn(move || {
        for status in [Some(503), None, Some(200), Some(409), Some(412), Some(403)] {
            let mut socket = BufReader::new(listener.accept().unwrap().0);
            let head = Vec::from_iter(
                socket.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()),
            );
            assert!(head.contains(&"if-none-match: *".into()));
            let Some(status) = status else { continue };
            let body = format!("<Error><Code>Refused</Code><AWSAccessKeyId>{ID}</AWSAccessKeyId></Error>");
            write!(socket.get_mut(), "HTTP/1.1 {status} X\r\netag: 1\r\nconnection: close\r\n\r\n{body}")
                .unwrap();
        }
    });
    let create = || remote.create("name", "".into());
    assert_eq!((create(), create()), (Ok(true), Ok(false)));
    let error = create().unwrap_err().to_string();
    assert!(error.contains("Refused") && !error.contains(ID), "{error}");
    server.join().unwrap();
}
