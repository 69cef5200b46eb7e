//! The revocation lists of the two CAs. They are in DER, which Go etcd reads too.
use std::collections::BTreeSet;

use golang::yaml::Node;
use x509_parser::pem::Pem;

use super::issued::Issued;
use super::pki::Authority;
use super::rotation::{AUTHORITIES, CLIENT_CA};
use super::yaml_file::{Key, TLS_SECTIONS, YamlFile};
use super::{Folder, Plan, Result, texts};

/// A list that the operator has made with another tool. Its entries are added to both lists.
const FOREIGN_FILE: &str = "revoked.crl";

/// Returns the name of an authority's list, in `ca` and in the folder of each member.
pub fn file(authority: &str) -> &'static str {
    if authority == CLIENT_CA { "revoked-clients.crl" } else { "revoked-peers.crl" }
}

/// Adds `revoked` to the list of `authority`, and gives the list to the members whose configuration names it.
pub fn write(folder: &mut Folder, plan: &Plan, authority: &Authority, revoked: &[Issued]) -> Result<()> {
    let file = file(authority.name);
    let path = format!("ca/{file}");
    let listed = serials(folder, &path)?;

    // The copies count too, so that the loss of one file undoes no revocation.
    let mut all = listed.clone().unwrap_or_default();
    let copies = plan.members.iter().map(|member| format!("{}/{file}", member.name));
    for other in copies.chain([FOREIGN_FILE.to_owned()]) {
        all.extend(serials(folder, &other)?.unwrap_or_default());
    }
    all.extend(
        revoked
            .iter()
            .filter(|issued| issued.authority == authority.name)
            .map(|issued| issued.serial.clone()),
    );
    if listed.as_ref() != Some(&all) {
        folder.set(&path, authority.sign_list(&all)?)?;
    }

    let list = folder.read_bytes(&path)?.unwrap_or_default();
    for member in &plan.members {
        if folder.require(&texts::config_file(member))?.contains(&format!("/{file}")) {
            folder.set(&format!("{}/{file}", member.name), list.clone())?;
        }
    }
    Ok(())
}

/// Returns the serial numbers in a file with one list in DER, or several in PEM.
fn serials(folder: &Folder, path: &str) -> Result<Option<BTreeSet<Vec<u8>>>> {
    let Some(bytes) = folder.read_bytes(path)? else { return Ok(None) };
    let in_der = |der: &[u8]| {
        let (_, list) = x509_parser::parse_x509_crl(der).ok()?;
        Some(Vec::from_iter(list.iter_revoked_certificates().map(|revoked| revoked.serial().to_bytes_be())))
    };
    let in_pem = || {
        let lists = Pem::iter_from_buffer(&bytes).map(|pem| in_der(&pem.ok()?.contents));
        lists.collect::<Option<Vec<_>>>().filter(|lists| !lists.is_empty()).map(|lists| lists.concat())
    };

    let damaged =
        || format!("{} is not a revocation list; restore it from a copy", folder.path(path).display());
    Ok(Some(in_der(&bytes).or_else(in_pem).ok_or_else(damaged)?.into_iter().collect()))
}

/// Returns `config` with both lists, which the folders of earlier releases lack. `generated` has their keys.
pub fn enable(config: String, generated: &str) -> std::result::Result<String, String> {
    let generated = YamlFile::parse(generated)?;
    let original = YamlFile::parse(&config)?;

    let mut edited = original.clone();
    for (section, authority) in TLS_SECTIONS.into_iter().zip(AUTHORITIES) {
        let key = Key { section: Some(section), name: "crl-file".into() };
        match original.get(&key) {
            Some(Node::Text(path)) if path.ends_with(&format!("/{}", file(authority))) => {}
            Some(Node::Text(path)) if !path.is_empty() => {
                return Err(format!(
                    "it names a revocation list that init does not write. Copy that list to {FOREIGN_FILE} in this folder, so \
                     that init keeps its entries. Then remove crl-file from settings.yml and each etcd.conf.yml"
                ));
            }
            _ => edited.copy(&key, &generated)?,
        }
    }
    Ok(if edited.text() == original.text() { config } else { edited.text() })
}
