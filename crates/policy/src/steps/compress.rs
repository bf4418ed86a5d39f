//! `compress`, for the request: its conditions get back the entity tags that the service knows.

use http::HeaderMap;
use piko_units::Invalid;

use crate::rule::Rule;
use crate::step::{Compile, PolicyStep, Source};

pub(super) struct Compress(Rule);

impl Compile for Compress {
    fn compile(source: &mut Source<'_>) -> Result<Option<Compress>, Invalid> {
        Ok(source.config.compress.as_ref().map(|config| {
            let names = config
                .settings()
                .map(|settings| Vec::from_iter(settings.encodings.iter().map(|coding| coding.name())));
            Compress(source.rule("compress", names.map_or("off".to_owned(), |names| names.join(", "))))
        }))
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
