//! S3: MinIO, and mocks for headers, profiles and STS.

use backup::{Error, Objects};
use cluster::{free_port, process};
use objects::Remote;
use tempfile::tempdir;

use crate::mock::{Mock, error, ok};
use crate::{SECRET, Variables, assert_fails, check_contract, open, run, start_server, write};

const KEYS: &str = "aws_access_key_id = id\naws_secret_access_key = hunter22";

fn with_config(mock: &Mock, config: impl AsRef<[u8]>, variables: Variables<'_>) -> Result<Remote, Error> {
    let dir = tempdir().unwrap();
    mock.open("s3://bucket", &[&[("AWS_CONFIG_FILE", &*write(&dir, "config", config))], variables].concat())
}

#[test]
#[ignore = "external: curl, minio, openssl"]
fn minio_works_through_a_proxy_with_virtual_host_kms_and_object_lock() {
    let (dir, address) = (tempdir().unwrap(), format!("127.0.0.1:{}", free_port()));
    let certificate = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=minio \
                       -addext subjectAltName=DNS:bucket.s3.test,IP:127.0.0.1 -keyout private.key -out public.crt";
    run(&dir, certificate);
    let upstream = ok(&address);
    let remote = Mock::start(move |_| upstream.clone()).s3(&[
        ("AWS_ENDPOINT_URL", "https://S3.test:443/"),
        ("AWS_CA_BUNDLE", dir.path().join("public.crt").to_str().unwrap()),
        ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true"),
        ("AWS_SSE_KMS_KEY_ID", "backup"),
    ]);
    let (remote, mut command) = (remote.unwrap(), process::command("minio"));
    command.args(["server", "--quiet", "--certs-dir=.", "--address", &address, "data"]).current_dir(&dir);
    command.envs([
        ("MINIO_ROOT_USER", "tester"),
        ("MINIO_ROOT_PASSWORD", SECRET),
        ("MINIO_DOMAIN", "s3.test"),
    ]);
    command.env("MINIO_KMS_SECRET_KEY", format!("backup:{}=", "A".repeat(43))).env("HOME", dir.path());
    command.envs(["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"].map(|name| (name, "off")));
    let _minio = start_server(&mut command, &remote, "NoSuchBucket");

    let curl = format!(
        "curl -fsS --noproxy * --cacert public.crt --aws-sigv4 aws:amz:us-east-1:s3 -u tester:{SECRET} \
         -H x-amz-content-sha256:UNSIGNED-PAYLOAD https://{address}/bucket"
    );
    let lock = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
                <Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
    run(&dir, &format!("{curl} -X PUT -H x-amz-bucket-object-lock-enabled:true"));
    run(&dir, &format!("{curl}?object-lock= -X PUT -H content-type:text/xml -d {lock}"));
    check_contract(&remote);
    remote.create("name", "object".into()).unwrap();
    let headers = run(&dir, &format!("{curl}/p/name --head"));
    assert!(headers.contains("aws:kms:backup") && headers.contains("COMPLIANCE"), "{headers}");
}

#[test]
fn checksum_is_sent_until_the_server_refuses_it() {
    let mock = Mock::start(|request| match request.header("x-amz-checksum-sha256") {
        "" => ok(""),
        _ => error(400, "InvalidArgument"),
    });
    let remote = mock.s3(&[]).unwrap();
    assert_eq!(["a", "b"].map(|name| remote.create(name, "object".into())), [Ok(true), Ok(true)]);
    let signed = mock.take().into_iter().map(|request| request.header("authorization").contains("checksum"));
    assert_eq!(Vec::from_iter(signed), [true, false, false]);
}

#[test]
fn delete_needs_no_bulk_request() {
    let mock = Mock::start(|request| if request.method == "DELETE" { ok("") } else { error(405, "") });
    mock.s3(&[]).unwrap().delete(&["a".into(), "b".into()]).unwrap();
}

#[test]
fn endpoints_are_normalized() {
    let mock = Mock::start(|_| ok(""));
    for (endpoint, is_virtual, host, path) in [
        ("HTTP://S3.Test:80/", "false", "s3.test", "/bucket"),
        ("http://s3.test:443/a b/", "false", "s3.test:443", "/a%20b/bucket"),
        ("http://[2001:DB8:0::1]:80", "true", "[2001:db8::1]", "/bucket"),
        ("http://s3.test/", "True", "bucket.s3.test", ""),
        ("http://bucket.s3.test", "1", "bucket.s3.test", ""),
    ] {
        let variables = [("AWS_ENDPOINT_URL", endpoint), ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", is_virtual)];
        mock.s3(&variables).unwrap().get("name").unwrap();
        let request = &mock.take()[0];
        assert_eq!((request.header("host"), &request.target), (host, &format!("http://{host}{path}/p/name")));
    }
}

#[test]
fn error_responses_name_their_cause() {
    let get = |status, code: &'static str| Mock::start(move |_| error(status, code)).s3(&[])?.get("name");
    assert_fails(get(301, "PermanentRedirect"), "set AWS_REGION=eu-west-1");
    assert_fails(get(400, "AuthorizationHeaderMalformed"), "set AWS_REGION=eu-west-1");
    assert_fails(get(403, "AccessDenied"), "AccessDenied");
    assert_eq!(get(403, "InvalidObjectState"), Err(Error::Archived("name".into())));
}

#[test]
fn incomplete_credentials_are_an_error() {
    for name in ["OTHER", "AWS_ACCESS_KEY_ID", "AWS_ROLE_ARN", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"] {
        assert_fails(open("s3://bucket", &[(name, "x")]), "no credentials");
    }
}

#[test]
fn invalid_variables_are_named() {
    let mock = Mock::start(|_| ok(""));
    let names = "ENDPOINT_URL REGION ACCESS_KEY_ID SESSION_TOKEN CONFIG_FILE VIRTUAL_HOSTED_STYLE_REQUEST \
                 SERVER_SIDE_ENCRYPTION SSE_KMS_KEY_ID SSE_BUCKET_KEY_ENABLED";
    for name in names.split(' ').map(|name| format!("AWS_{name}")) {
        assert_fails(mock.s3(&[(&name, "hunter22\nx")]), &name);
    }
}

#[test]
fn profile_selects_the_endpoint_of_s3() {
    let mock = Mock::start(|_| ok(""));
    for (settings, host) in [
        ("ec2 =\n  endpoint_url = http://ec2.test", "all.test"),
        ("s3 = # nested\n\taddressing_style = virtual\nendpoint_url = http://s3.test", "bucket.s3.test"),
        ("services = x\n[services x]\ns3 =\n endpoint_url=http://s3.test\nsts =\n endpoint_url=x", "s3.test"),
    ] {
        let config = format!("[default]\n{KEYS}\nendpoint_url = http://all.test\n{settings}");
        with_config(&mock, config, &[]).unwrap().get("name").unwrap();
        assert_eq!(mock.take()[0].header("host"), host);
    }
}

#[test]
fn profile_is_read_from_a_file_saved_on_windows() {
    let mock = Mock::start(|_| ok(""));
    let text = "\u{feff}[ profile backup ]\r\nAWS_ACCESS_KEY_ID=id\r\naws_secret_access_key = #1\r\n \
                aws_session_token = \"a/b=\" # new\r\n#aws_session_token=old\r\n[default]\r\naws_session_token=other";
    for bytes in [Vec::from(text), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
        let variables = [("AWS_PROFILE", "backup"), ("AWS_ENDPOINT_URL", &mock.url)];
        with_config(&mock, bytes, &variables).unwrap().get("name").unwrap();
        assert_eq!(mock.take()[0].header("x-amz-security-token"), "a/b=");
    }
}

#[test]
fn unusable_profile_is_explained() {
    let mock = Mock::start(|_| ok(""));
    for (config, expected) in [
        (&*format!("[profile a]\n{KEYS}\nrole_arn = x"), "role_arn in the AWS profile a is not supported"),
        ("[profile a]\ncredential_process = echo hunter22", "credential_process in"),
        ("[profile a]\nsso_session = x", "sso_session in"),
        ("[profile a]\nservices = x", "add [services x]"),
        ("[profile b]", "profile a does not exist"),
    ] {
        assert_fails(with_config(&mock, config, &[("AWS_PROFILE", "a")]), expected);
    }
}

#[test]
fn web_identity_token_goes_to_the_configured_server() {
    let mock = Mock::start(|request| match request.header("host") {
        "refusing.test" => error(404, "InvalidIdentityToken"),
        host => ok(&format!(
            "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
             <AccessKeyId>id</AccessKeyId><SecretAccessKey>key</SecretAccessKey><SessionToken>{}</SessionToken>\
             <Expiration>2100-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult>\
             </AssumeRoleWithWebIdentityResponse>",
            host.replace("broken", "a\nb")
        )),
    });
    let dir = tempdir().unwrap();
    let role =
        format!("[default]\nrole_arn = arn:x\nweb_identity_token_file = {}", write(&dir, "a token", SECRET));
    let get = |settings: &str, variables: Variables<'_>| {
        let variables = [&[("AWS_ENDPOINT_URL_S3", "http://s3.test")], variables].concat();
        with_config(&mock, format!("{role}\n{settings}"), &variables)?.get("name")
    };
    for (settings, variable) in [
        ("endpoint_url = http://other.test", "AWS_ENDPOINT_URL_STS"),
        ("", "AWS_ENDPOINT_URL"),
        ("endpoint_url = http://sts.test", "OTHER"),
        ("services = x\n[services x]\nsts =\n  endpoint_url = http://sts.test", "OTHER"),
    ] {
        get(settings, &[(variable, "http://sts.test")]).unwrap();
        let requests = mock.take();
        assert!(requests[0].target.ends_with(SECRET));
        assert_eq!(requests[1].header("x-amz-security-token"), "sts.test");
    }
    assert_fails(get("", &[]), "set AWS_ENDPOINT_URL_STS");
    assert_fails(get("endpoint_url = http://refusing.test", &[]), "InvalidIdentityToken");
    assert_fails(get("endpoint_url = http://broken.test", &[]), "malformed credentials");
}
