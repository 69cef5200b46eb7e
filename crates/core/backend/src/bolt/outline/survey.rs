//! Reads the children and the summaries of nodes.

use bytes::BufMut;

use super::{OutlineOptions, Summarize};
use crate::bolt::Snapshot;
use crate::bolt::page::{BUCKET, DEPTH_MAX, Header, Page, PageId, bucket_header};
use crate::error::Error;
use crate::schema::Bucket;

/// Number of leaves from which the size of an outline is estimated.
const SAMPLES: usize = 31;

/// What a node belongs to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Owner {
    RootBucket,
    KeyBucket,
    OtherBucket,
    Freelist,
}

/// A node to visit. Nodes sort by level, and then in file order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodeRef {
    depth: u8,
    pub id: PageId,
    owner: Owner,
}

impl NodeRef {
    pub fn root(id: PageId, owner: Owner) -> NodeRef {
        NodeRef { depth: 0, id, owner }
    }

    /// Appends the summaries and the children of this node, whose pages are `image`.
    pub fn survey(
        self,
        image: &[u8],
        summarize: Summarize,
        summaries: &mut Vec<u8>,
        children: &mut Vec<NodeRef>,
    ) -> Result<(), Error> {
        if self.owner == Owner::Freelist {
            return Ok(());
        }

        let page =
            Page::new(Header::parse(image).ok_or(Error::damaged(self.id, "page has no header"))?, image)?;
        page.check()?;
        let depth = self.depth.checked_add(1).ok_or(Error::damaged(self.id, "tree is too deep"))?;
        if page.leaf && self.owner == Owner::KeyBucket {
            return summarize_leaf(page, summarize, summaries);
        }

        for index in 0..page.count {
            if !page.leaf {
                children.push(NodeRef { depth, id: page.branch_element(index)?.child, ..self });
                continue;
            }
            let element = page.leaf_element(index)?;
            if element.flags & BUCKET != 0
                && let (id @ 1.., _) = bucket_header(page.id, element.value)?
            {
                let has_keys =
                    self.owner == Owner::RootBucket && element.key == Bucket::Key.name().as_bytes();
                let owner = if has_keys { Owner::KeyBucket } else { Owner::OtherBucket };
                children.push(NodeRef { depth, id, owner });
            }
        }
        Ok(())
    }
}

fn summarize_leaf(page: Page<'_>, summarize: Summarize, out: &mut Vec<u8>) -> Result<(), Error> {
    let malformed = || Error::damaged(page.id, "record is malformed");
    for index in 0..page.count {
        let element = page.leaf_element(index)?;
        out.push(u8::try_from(element.key.len()).map_err(|_| malformed())?);
        out.extend_from_slice(element.key);
        out.put_u32_le(element.value.len() as u32);
        // The length of the summary is filled in below.
        out.put_u32_le(0);
        let start = out.len();
        if element.flags & BUCKET != 0 || !summarize(element.value, out) {
            return Err(malformed());
        }
        let len = (out.len() - start) as u32;
        out[start - 4..start].copy_from_slice(&len.to_le_bytes());
    }
    Ok(())
}

/// Returns whether evenly spread leaves are large enough, compared with their summaries.
pub(super) fn has_large_values(snapshot: &Snapshot, options: &OutlineOptions) -> Result<bool, Error> {
    let Some(root) = snapshot.root(Bucket::Key) else { return Ok(false) };
    let mut summaries = Vec::new();
    let mut leaf_bytes = 0;
    for mut position in 0..SAMPLES {
        let mut page = snapshot.pages.root_page(root)?;
        for _ in 0..DEPTH_MAX {
            if page.leaf {
                break;
            }
            position *= page.count;
            page = snapshot.pages.page(page.branch_element(position / SAMPLES)?.child)?;
            position %= SAMPLES;
        }
        summarize_leaf(page, options.summarize, &mut summaries)?;
        leaf_bytes += page.bytes.len() as u64;
    }
    Ok(leaf_bytes >= summaries.len() as u64 * options.ratio_min)
}
