//! Allow lists: `--client-cert-allowed-hostname`, `--peer-cert-allowed-cn`, `--peer-cert-allowed-hostname`.

use crate::Error;
use crate::certificate::Names;

/// Allowed names. A certificate must have at least one of them. An empty list allows all certificates.
#[derive(Clone, Debug, Default)]
pub(crate) struct AllowList {
    common_names: Vec<String>,
    host_names: Vec<String>,
}

impl AllowList {
    /// Host names may be IP addresses. Only one of the lists may have entries.
    pub(crate) fn new(common_names: &[String], host_names: &[String]) -> Result<AllowList, Error> {
        if !common_names.is_empty() && !host_names.is_empty() {
            let quoted =
                |names: &[String]| names.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(" ");
            return Err(Error::new(format!(
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[{}], hostnames=[{}])",
                quoted(common_names),
                quoted(host_names)
            )));
        }
        Ok(AllowList { common_names: common_names.to_vec(), host_names: host_names.to_vec() })
    }

    pub(crate) fn allows(&self, names: &Names) -> bool {
        let is_empty = self.common_names.is_empty() && self.host_names.is_empty();
        let has_host = || self.host_names.iter().any(|host| names.check_host(host).is_ok());
        is_empty || self.common_names.contains(&names.common_name) || has_host()
    }
}
