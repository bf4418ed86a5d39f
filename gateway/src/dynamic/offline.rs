//! The compilation of a document without a node, for `piko config check`, `piko config test` and `piko doctor`.

use std::sync::Arc;

use piko_policy::PolicyLoader;
use piko_units::Invalid;

use super::url::UrlSource;
use super::{Document, Overlay, parse_document, parse_export};
use crate::config::Config;

/// A document as a node with a given file would apply it.
#[non_exhaustive]
pub struct CompiledDocument {
    /// The reason for each entry that is not in effect.
    pub errors: Vec<String>,
    /// The warnings about the document's entries.
    pub warnings: Vec<String>,
    pub(crate) overlay: Overlay,
}

impl CompiledDocument {
    /// Compiles a validated file and the text of a document.
    ///
    /// # Errors
    /// Returns an error if a node would refuse the whole document.
    pub fn parse(file: &Config, text: &[u8]) -> Result<CompiledDocument, String> {
        let edits = if file.dynamic.store { parse_export(text)?.0 } else { parse_document(text)? };
        let document = Document::default().edit(edits)?;
        CompiledDocument::new(file, Arc::new(document.unwrap_or_default()))
    }

    /// Compiles a validated file and the document at its `dynamic.url`.
    ///
    /// # Errors
    /// Returns an error if a node's poll would fail.
    pub async fn fetch(file: &Config) -> Result<CompiledDocument, String> {
        let mut document = None;
        UrlSource::new(&file.dynamic).map_err(describe)?.pull(&mut document).await?;
        CompiledDocument::new(file, document.unwrap_or_default())
    }

    fn new(file: &Config, document: Arc<Document>) -> Result<CompiledDocument, String> {
        let overlay = Overlay::new(Arc::new(file.clone()), Some(document), &PolicyLoader::detached())
            .map_err(describe)?;
        let errors = overlay.errors.values().map(|error| error.message.clone()).collect();
        let warnings = overlay.warnings(overlay.keys());
        Ok(CompiledDocument { errors, warnings, overlay })
    }
}

fn describe(Invalid { key, message }: Invalid) -> String {
    format!("{key}: {message}")
}
