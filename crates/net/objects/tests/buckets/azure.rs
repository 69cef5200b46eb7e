//! Azure Blob Storage: Azurite, and a mock of Microsoft Entra ID.

use backup::{Error, Objects};
use cluster::{free_port, process};
use tempfile::tempdir;

use crate::mock::{Mock, error, ok};
use crate::{SECRET, assert_fails, check_contract, names, open, run, start_server, write};

/// The public key of Azurite's account, and a token that it has signed.
const KEY: &str = "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";
const SAS: &str =
    "sv=2019-12-12&ss=b&srt=sco&sp=rwdlc&se=2100-01-01&sig=2OKlHbG1EcnwPdctbrBp62RK1X5ujmMb9m5p7%2FOaS3U%3D";

#[test]
#[ignore = "external: azurite-blob, curl"]
fn azurite_holds_objects_with_key_sas_and_connection_string() {
    let (dir, port) = (tempdir().unwrap(), free_port().to_string());
    let (url, server) = ("az://container/a prefix", format!("http://127.0.0.1:{port}"));
    let endpoint = format!("{server}/devstoreaccount1/");
    let remote =
        open(url, &[("AZURE_STORAGE_USE_EMULATOR", "true"), ("AZURITE_BLOB_STORAGE_URL", &server)]).unwrap();
    let mut command = process::command("azurite-blob");
    command.args([
        "--disableTelemetry",
        "--inMemoryPersistence",
        "--blobHost",
        "127.0.0.1",
        "--blobPort",
        &port,
    ]);
    let _azurite = start_server(command.current_dir(&dir), &remote, "ContainerNotFound");
    let put = format!("curl -fsS --noproxy * -X PUT -H content-length:0 {endpoint}container");
    run(&dir, &format!("{put}?restype=container&{SAS}"));

    let account = [("AZURE_STORAGE_ACCOUNT", "devstoreaccount1"), ("AZURE_STORAGE_ENDPOINT", &endpoint)];
    let with = |name: &str, value: &str| open(url, &[account[0], account[1], (name, value)]).unwrap();
    check_contract(&with("AZURE_STORAGE_KEY", KEY));
    check_contract(&with("AZURE_STORAGE_SAS_TOKEN", &format!("?{SAS}")));
    for fields in
        [format!("AccountName=devstoreaccount1;AccountKey={KEY};"), format!("SharedAccessSignature={SAS}")]
    {
        check_contract(&with(
            "AZURE_STORAGE_CONNECTION_STRING",
            &format!("BlobEndpoint={endpoint};{fields}"),
        ));
    }
    assert_fails(with("AZURE_STORAGE_SAS_TOKEN", &format!("{SAS}{SECRET}")).get("name"), "403");

    for name in ["a", "a/old", "b/", "c//d"] {
        run(&dir, &format!("{put}/a%20prefix/{name}?{SAS} -H x-ms-blob-type:BlockBlob"));
    }
    run(&dir, &format!("{put}/a%20prefix/a/old?comp=tier&{SAS} -H x-ms-access-tier:Archive"));
    assert_eq!(names(&remote, "", ""), ["a/old"]);
    assert_eq!(remote.get("a/old"), Err(Error::Archived("a/old".into())));
    assert_eq!(remote.create("a/old", "new".into()), Ok(false));
}

#[test]
fn client_secret_and_workload_identity_are_exchanged_for_a_token() {
    let mock = Mock::start(|request| match request.target.strip_suffix("/oauth2/v2.0/token") {
        Some("/tenant") if request.body.contains(SECRET) => {
            ok(r#"{"access_token": "a", "expires_in": 3600}"#)
        }
        Some("/broken") => ok(r#"{"access_token": "a\nb", "expires_in": 3600}"#),
        Some(_) => (401, r#"{"error": "invalid_client", "error_description": "hunter22"}"#.into()),
        None => ok(request.header("authorization")),
    });
    let (dir, url) = (tempdir().unwrap(), format!("{}/", mock.url));
    for proof in
        [("AZURE_CLIENT_SECRET", SECRET), ("AZURE_FEDERATED_TOKEN_FILE", &write(&dir, "token", SECRET))]
    {
        let get = |tenant| {
            let variables = [
                ("AZURE_STORAGE_ENDPOINT", &*url),
                ("AZURE_AUTHORITY_HOST", &url),
                ("AZURE_CLIENT_ID", "id"),
                ("AZURE_TENANT_ID", tenant),
                proof,
            ];
            mock.open("az://c", &variables)?.get("name")
        };
        assert_eq!(get("tenant"), Ok(Some("Bearer a".into())));
        assert_fails(get("other"), "invalid_client");
        assert_fails(get("broken"), "malformed credentials");
        assert_fails(get("a b"), "invalid AZURE_TENANT_ID");
    }
}

#[test]
fn conflict_of_the_container_is_not_an_existing_object() {
    let mock = Mock::start(|_| error(409, "ContainerBeingDeleted"));
    let remote =
        mock.open("az://c", &[("AZURE_STORAGE_ENDPOINT", &mock.url), ("AZURE_STORAGE_SAS_TOKEN", SAS)]);
    assert_fails(remote.unwrap().create("name", "object".into()), "ContainerBeingDeleted");
}

#[test]
fn unusable_settings_are_explained() {
    assert_fails(open("az://c", &[]), "no storage account");
    for (name, expected) in [
        ("AZURE_CLIENT_ID", "no credentials"),
        ("AZURE_CLIENT_SECRET", "incomplete credentials"),
        ("AZURE_CLIENT_CERTIFICATE_PATH", "is not supported"),
        ("AZURE_STORAGE_ACCOUNT", "only letters"),
        ("AZURE_STORAGE_KEY", "base64"),
        ("AZURE_STORAGE_SAS_TOKEN", "a SAS token"),
        ("AZURE_STORAGE_ENDPOINT", "https://HOST"),
        ("AZURE_STORAGE_CONNECTION_STRING", "NAME=VALUE"),
    ] {
        assert_fails(open("az://c", &[("AZURE_STORAGE_ACCOUNT", "account"), (name, "hunter22!")]), expected);
    }
}
