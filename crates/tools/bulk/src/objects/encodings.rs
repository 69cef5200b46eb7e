//! Skips objects that the API server may no longer decode. A single one breaks each list of its resource, and can keep
//! the API server from starting. Its configuration is not in etcd, so the present objects are the evidence.
use std::collections::BTreeMap;

use kubernetes::printable_line;
use kubernetes::registry::DEFINITIONS;

use super::checks::Checks;
use super::facts::{Form, Object, Role};
use crate::{Result, Skip, count_keys};

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Encoding {
    Key(String),
    /// Kubernetes removes the versions that are alpha or beta.
    Unstable(String),
    Plain,
}

impl Encoding {
    fn of(object: &Object, is_custom: bool) -> Encoding {
        match &object.encoding {
            key if object.form == Form::Encrypted => Encoding::Key(key.clone()),
            name if !is_custom && ["alpha", "beta"].iter().any(|word| version(name).contains(word)) => {
                Encoding::Unstable(name.clone())
            }
            _ => Encoding::Plain,
        }
    }
}

fn version(api_version: &str) -> &str {
    api_version.rsplit('/').next().unwrap_or_default()
}

impl Checks<'_> {
    pub(super) async fn check_encodings(&mut self) -> Result<()> {
        let written = self.positions();
        for (resource, steps) in self.puts_by_resource(|_| true) {
            let name =
                self.registry.place(&self.plan.steps[steps[0]].key).and_then(|place| place.definition());
            let definition = match name {
                Some(name) => {
                    self.afterwards(&written, &self.registry.global_key(DEFINITIONS, &name)).await?
                }
                None => None,
            };

            let mut unseen = BTreeMap::<Encoding, Vec<usize>>::new();
            let mut doubtful = Vec::new();
            for (at, object) in
                steps.into_iter().filter_map(|at| Some((at, self.plan.steps[at].object.as_ref()?)))
            {
                match definition.as_ref().map(|definition| &definition.role) {
                    Some(Role::Definition { versions, .. })
                        if object.form == Form::Readable
                            && !versions.iter().any(|name| name == version(&object.encoding)) =>
                    {
                        doubtful.push(at)
                    }
                    _ => unseen.entry(Encoding::of(object, definition.is_some())).or_default().push(at),
                }
            }

            let mut has_evidence = false;
            self.visit(&resource, |_, other| {
                has_evidence = true;
                unseen.remove(&Encoding::of(&other, definition.is_some()));
                !unseen.is_empty()
            })
            .await?;

            for (encoding, steps) in unseen {
                match encoding {
                    // All present objects have another encoding, so the API server has probably dropped this one.
                    _ if has_evidence => doubtful.extend(steps),
                    // Without any object, a skip would refuse the usual case, in which all of them were deleted.
                    Encoding::Key(key) => self.plan.warnings.push(format!(
                        "no present object shows that the API server still has the key {} of {}. Without it, their kind cannot be listed",
                        printable_line(key.as_bytes()), count_keys(steps.len())
                    )),
                    _ => {}
                }
            }
            for at in doubtful {
                self.skip(at, Skip::OldEncoding);
            }
        }
        Ok(())
    }
}
