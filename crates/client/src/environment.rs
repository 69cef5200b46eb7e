//! Reads the settings of a client from the variables of etcdctl.
use std::env::VarError;

use tls::ClientFiles;

use crate::Options;

/// The prefix of the variables. As [`Options::flag_prefix`], it makes errors name variables instead of flags.
pub(crate) const PREFIX: &str = "ETCDCTL_";

/// A variable for [`Options::from_env`] is missing or wrong. The text says what to change, and contains no secret.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct EnvError(String);

impl Options {
    /// Returns the settings in etcdctl's variables. `etcdutl init` writes the first four into the file `env` of each client.
    ///
    /// | variable | meaning |
    /// |---|---|
    /// | `ETCDCTL_ENDPOINTS` | the endpoints, separated by commas; required |
    /// | `ETCDCTL_CACERT` | the file of the CA that has issued the certificates of the members |
    /// | `ETCDCTL_CERT`, `ETCDCTL_KEY` | the files of the client's certificate and its key |
    /// | `ETCDCTL_USER`, `ETCDCTL_PASSWORD` | a name and its password, or `NAME:PASSWORD` in the first variable |
    /// | `ETCDCTL_AUTH_JWT_TOKEN` | a token, which is used instead of the password |
    ///
    /// An empty variable counts as unset, and other variables are ignored. [`Client::connect`](crate::Client::connect)
    /// reads the files.
    ///
    /// # Errors
    /// There are no endpoints, only one variable of a pair is set, or a value is not UTF-8.
    pub fn from_env() -> Result<Options, EnvError> {
        Variables(&|name| std::env::var(name)).options()
    }
}

/// Looks up variables by their full names.
struct Variables<'a>(&'a dyn Fn(&str) -> Result<String, VarError>);

impl Variables<'_> {
    fn options(&self) -> Result<Options, EnvError> {
        let token = self.get("AUTH_JWT_TOKEN")?;
        Ok(Options {
            endpoints: self.endpoints()?,
            tls: self.tls_files()?,
            user: if token.is_some() { None } else { self.user()? },
            token,
            flag_prefix: PREFIX,
            ..Options::default()
        })
    }

    fn get(&self, name: &str) -> Result<Option<String>, EnvError> {
        match self.0(&format!("{PREFIX}{name}")) {
            Ok(value) => Ok(Some(value).filter(|value| !value.is_empty())),
            Err(VarError::NotPresent) => Ok(None),
            Err(VarError::NotUnicode(_)) => Err(EnvError(format!("{PREFIX}{name} is not valid UTF-8"))),
        }
    }

    fn endpoints(&self) -> Result<Vec<String>, EnvError> {
        let list = self.get("ENDPOINTS")?.unwrap_or_default();
        let endpoints = list.split(',').map(str::trim).filter(|endpoint| !endpoint.is_empty());
        let endpoints = Vec::from_iter(endpoints.map(str::to_owned));
        if endpoints.is_empty() {
            return Err(EnvError(format!(
                "{PREFIX}ENDPOINTS names no endpoint; set it, for example to 127.0.0.1:2379, or source the file \
                 `env` that `etcdutl init` has written for this client"
            )));
        }
        Ok(endpoints)
    }

    fn tls_files(&self) -> Result<Option<ClientFiles>, EnvError> {
        let (cert_file, key_file) = match (self.get("CERT")?, self.get("KEY")?) {
            (Some(_), None) => return Err(incomplete_pair("CERT", "KEY")),
            (None, Some(_)) => return Err(incomplete_pair("KEY", "CERT")),
            (cert, key) => (cert.unwrap_or_default(), key.unwrap_or_default()),
        };
        let ca_file = self.get("CACERT")?.unwrap_or_default();
        let files = ClientFiles { ca_file, cert_file, key_file, ..ClientFiles::default() };
        Ok((files != ClientFiles::default()).then_some(files))
    }

    fn user(&self) -> Result<Option<(String, String)>, EnvError> {
        match (self.get("USER")?, self.get("PASSWORD")?) {
            (None, None) => Ok(None),
            (None, Some(_)) => Err(incomplete_pair("PASSWORD", "USER")),
            (Some(name), Some(password)) => Ok(Some((name, password))),
            (Some(user), None) => match user.split_once(':') {
                Some(("", _)) => Err(EnvError(format!("{PREFIX}USER has no name before its colon"))),
                Some((_, "")) | None => Err(incomplete_pair("USER", "PASSWORD")),
                Some((name, password)) => Ok(Some((name.to_owned(), password.to_owned()))),
            },
        }
    }
}

fn incomplete_pair(present: &str, missing: &str) -> EnvError {
    EnvError(format!("{PREFIX}{present} is set, but {PREFIX}{missing} is not; set both or neither"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the options for words such as `ENDPOINTS=a:1`.
    fn options(variables: &str) -> Result<Options, EnvError> {
        let lookup = |name: &str| {
            let mut pairs = variables.split(' ').filter_map(|variable| variable.split_once('='));
            let found = pairs.find(|(short_name, _)| name == format!("ETCDCTL_{short_name}"));
            found.map(|(_, value)| value.to_owned()).ok_or(VarError::NotPresent)
        };
        Variables(&lookup).options()
    }

    #[test]
    fn variables_of_init_give_the_endpoints_and_mutual_tls() {
        let options =
            options("ENDPOINTS=https://a:1,https://b:2 CACERT=ca.pem CERT=app.pem KEY=app.key").unwrap();
        assert_eq!(options.endpoints, ["https://a:1", "https://b:2"]);
        let files = options.tls.unwrap();
        assert_eq!([files.ca_file, files.cert_file, files.key_file], ["ca.pem", "app.pem", "app.key"]);
        assert_eq!((options.user, options.token), (None, None));
    }

    #[test]
    fn empty_variables_and_endpoints_are_ignored() {
        let options = options("ENDPOINTS=a:1,\tb:2, CACERT= CERT= USER= AUTH_JWT_TOKEN=").unwrap();
        assert_eq!(options.endpoints, ["a:1", "b:2"]);
        assert_eq!((options.tls, options.user, options.token), (None, None, None));
    }

    #[test]
    fn login_is_read_as_etcdctl_reads_it() {
        for (variables, user) in [
            ("USER=app:se:cret", Some(("app", "se:cret"))),
            ("USER=team:app PASSWORD=secret", Some(("team:app", "secret"))),
            ("USER=app AUTH_JWT_TOKEN=token", None),
        ] {
            let options = options(&format!("ENDPOINTS=a:1 {variables}")).unwrap();
            assert_eq!(options.user, user.map(|(name, password)| (name.into(), password.into())));
            assert_eq!(options.token.is_some(), user.is_none());
        }
    }

    #[test]
    fn errors_name_the_variable_and_no_secret() {
        for (variables, start) in [
            ("", "ETCDCTL_ENDPOINTS names no endpoint; set it"),
            ("ENDPOINTS=,", "ETCDCTL_ENDPOINTS names no endpoint; set it"),
            ("ENDPOINTS=a:1 CERT=app.pem", "ETCDCTL_CERT is set, but ETCDCTL_KEY is not"),
            ("ENDPOINTS=a:1 KEY=s3cret", "ETCDCTL_KEY is set, but ETCDCTL_CERT is not"),
            ("ENDPOINTS=a:1 USER=app", "ETCDCTL_USER is set, but ETCDCTL_PASSWORD is not"),
            ("ENDPOINTS=a:1 USER=app:", "ETCDCTL_USER is set, but ETCDCTL_PASSWORD is not"),
            ("ENDPOINTS=a:1 USER=:s3cret", "ETCDCTL_USER has no name"),
            ("ENDPOINTS=a:1 PASSWORD=s3cret", "ETCDCTL_PASSWORD is set, but ETCDCTL_USER is not"),
        ] {
            let text = options(variables).unwrap_err().to_string();
            assert!(text.starts_with(start) && !text.contains("s3cret"), "{variables}: {text}");
        }

        let error = Variables(&|_| Err(VarError::NotUnicode("s3cret".into()))).options().unwrap_err();
        assert!(error.to_string().ends_with("is not valid UTF-8"), "{error}");
    }

    #[test]
    fn advice_about_tls_names_variables_instead_of_flags() {
        let flag_prefix = options("ENDPOINTS=a:1").unwrap().flag_prefix;
        let advisor = crate::fault::Advisor { files: None, flag_prefix, is_for_pages: false };
        assert_eq!(
            advisor.explain_tls_server(&crate::endpoint::Endpoint::parse("a:1"), false),
            "the server requires TLS; name it as https://a:1 and its CA in ETCDCTL_CACERT"
        );
    }
}
