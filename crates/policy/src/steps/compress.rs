//! The request side of `compress`: conditional headers get back the entity tags that the service knows.

use http::HeaderMap;
use piko_units::Invalid;

use crate::rule::Rule;
use crate::step::{Compile, PolicyStep, Source};

pub(super) struct Compress(Rule);

impl Compile for Compress {
    fn compile(source: &mut Source<'_>) -> Result<Option<Compress>, Invalid> {
        let Some(config) = &source.config.compress else { return Ok(None) };
        let summary = match config.settings() {
            Some(settings) => {
                Vec::from_iter(settings.encodings.iter().map(|coding| coding.name())).join(", ")
            }
            None => "off".to_owned(),
        };
        Ok(Some(Compress(source.rule("compress", summary))))
    }
}

impl PolicyStep for Compress {
    fn rules(&self) -> Vec<&Rule> {
        vec![&self.0]
    }

    fn restore_echoed_values(&self, headers: &mut HeaderMap) {
        piko_body::metadata::unmark_conditions(headers);
    }
}
