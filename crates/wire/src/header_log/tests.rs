//! Properties of [`HeaderLog::view`] on generated logs. The expected results are the rules of
//! docs/reference/plugin-api.md.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::{Author, Edit, Foreign, HeaderLog, PasswordOwner, Recipient};

const LOGS: u64 = 100_000;
/// The client sends all of them.
const NAMES: [&str; 6] = ["x-tenant", "x.tenant", "x-key", "accept", "authorization", "cookie"];
const CLIENT: &str = "client";

/// A value that an author has added.
#[derive(Debug)]
struct Added {
    author: Author,
    name: HeaderName,
    value: HeaderValue,
    is_credential: bool,
    attempt: usize,
}

/// A generated request, with what a bystander would know about it.
#[derive(Debug, Default)]
struct Story {
    log: HeaderLog,
    /// The values that no return to a checkpoint has undone.
    added: Vec<Added>,
    undone: Vec<Added>,
    /// The headers that any author has replaced or removed, in any attempt.
    replaced: Vec<HeaderName>,
    edited: Vec<HeaderName>,
    foreign: Vec<(Author, Foreign)>,
    has_verified_password: bool,
    attempt: usize,
    /// Every value is the client's, byte for byte.
    has_equal_values: bool,
}

impl Story {
    fn generate(seed: u64, has_equal_values: bool) -> Story {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut story = Story { has_equal_values, ..Story::default() };
        let mut checkpoint = (story.log.position(), 0);
        for _ in 0..rng.random_range(1..9) {
            let name = HeaderName::from_static(NAMES.choose(&mut rng).unwrap());
            let number = rng.random_range(0..2);
            match rng.random_range(0..12) {
                0..=3 => story.edit(&mut rng, Author::Plugin(number), name),
                4 | 5 => story.edit(&mut rng, Author::Policy(number), name),
                6 => story.ask_auth_service(number, name),
                7 => checkpoint = (story.log.position(), story.added.len()),
                8 | 9 => {
                    story.log = story.log.fork(checkpoint.0);
                    story.undone.extend(story.added.drain(checkpoint.1..));
                    story.attempt += 1;
                }
                10 => story.log.record_policies_passed(),
                _ => {
                    story.log.claim_password(PasswordOwner::Node);
                    story.has_verified_password = true;
                }
            }
        }
        for author in [Author::Plugin(0), Author::Policy(0), Author::AuthService(0)] {
            if rng.random_bool(0.4) {
                let reason =
                    *[Foreign::Tried, Foreign::NotPermitted, Foreign::Left].choose(&mut rng).unwrap();
                story.log.set_foreign(author, Some(reason));
                story.foreign.push((author, reason));
            }
        }
        story
    }

    fn value(&mut self, author: Author, name: &HeaderName, is_credential: bool) -> HeaderValue {
        let unique = HeaderValue::from(self.added.len() + self.undone.len());
        let value = if self.has_equal_values { HeaderValue::from_static(CLIENT) } else { unique };
        let attempt = self.attempt;
        let is_credential = is_credential || ["x-key", "authorization", "cookie"].contains(&name.as_str());
        self.added.push(Added { author, name: name.clone(), value: value.clone(), is_credential, attempt });
        value
    }

    fn edit(&mut self, rng: &mut SmallRng, author: Author, name: HeaderName) {
        let is_credential = rng.random_bool(0.5);
        let edit = match rng.random_range(0..4) {
            0 => Edit::Remove(name.clone()),
            1 => Edit::Append(name.clone(), self.value(author, &name, is_credential)),
            _ => Edit::Set(name.clone(), self.value(author, &name, is_credential)),
        };
        if !matches!(edit, Edit::Append(..)) {
            self.replaced.push(name.clone());
        }
        self.edited.push(name);
        if is_credential {
            self.log.record_credential(author, edit);
        } else {
            self.log.record(author, edit);
        }
    }

    fn ask_auth_service(&mut self, entry: usize, name: HeaderName) {
        let value = self.value(Author::AuthService(entry), &name, false);
        self.log.reserve(entry, &name);
        self.log.record_auth_edits(entry, vec![(Edit::Set(name.clone(), value), false)]);
        self.log.record_policies_passed();
        self.replaced.push(name.clone());
        self.edited.push(name);
    }

    fn headers_of(&self, recipient: Recipient) -> HeaderMap {
        let sent = NAMES.map(|name| (HeaderName::from_static(name), HeaderValue::from_static(CLIENT)));
        let mut headers = self.log.borrowed_view(&HeaderMap::from_iter(sent), recipient).into_owned();
        if recipient == Recipient::Service {
            self.log.apply_policy_edits(&mut headers);
        }
        headers
    }

    fn must_be_withheld(&self, added: &Added) -> bool {
        let Some((_, reason)) = self.foreign.iter().find(|(author, _)| *author == added.author) else {
            return false;
        };
        if *reason == Foreign::Left {
            return added.is_credential;
        }
        let is_identity = matches!(added.author, Author::Plugin(_)) && !added.is_credential;
        *reason == Foreign::NotPermitted || !is_identity || added.attempt == self.attempt
    }

    fn check_added_values(&self, recipient: Recipient, headers: &HeaderMap) -> Result<(), &'static str> {
        if self.undone.iter().any(|added| has(headers, &added.name, &added.value)) {
            return Err("an undone value arrives");
        }
        for added in &self.added {
            let arrives = has(headers, &added.name, &added.value);
            let is_of_policy = matches!(added.author, Author::Policy(_));
            if arrives && self.must_be_withheld(added) {
                return Err("a foreign value arrives");
            }
            if arrives && is_of_policy && recipient != Recipient::Service {
                return Err("a policy's value reaches a guard");
            }
            let is_only_edit = self.edited.iter().filter(|name| fold(name) == fold(&added.name)).count() == 1;
            let is_asked_again = matches!(added.author, Author::AuthService(_))
                && self.added.iter().filter(|other| other.author == added.author).count() > 1;
            let is_due = is_only_edit && !is_asked_again && !self.must_be_withheld(added);
            if recipient == Recipient::Service && is_due && !arrives {
                return Err("a value is lost");
            }
        }
        Ok(())
    }

    fn check_clients_values(&self, recipient: Recipient, headers: &HeaderMap) -> Result<(), &'static str> {
        let is_guard = matches!(recipient, Recipient::Policy | Recipient::AuthService(_));
        for name in NAMES.map(HeaderName::from_static) {
            let arrives = has(headers, &name, &HeaderValue::from_static(CLIENT));
            let is_replaced = self.replaced.iter().any(|replaced| fold(replaced) == fold(&name));
            if is_guard && (name == AUTHORIZATION || name == COOKIE) {
                if !arrives || headers.get_all(&name).iter().count() != 1 {
                    return Err("a guard does not get the client's own credential");
                }
            } else if name == AUTHORIZATION && self.has_verified_password {
                if arrives {
                    return Err("a verified password is passed on");
                }
            } else if !is_replaced && !arrives {
                return Err("a header that nobody has replaced is lost");
            } else if is_replaced && arrives && recipient == Recipient::Service && name != "accept" {
                return Err("a replaced header reaches the service");
            }
        }
        Ok(())
    }
}

fn fold(name: &HeaderName) -> &str {
    if name == "x.tenant" { "x-tenant" } else { name.as_str() }
}

fn has(headers: &HeaderMap, name: &HeaderName, value: &HeaderValue) -> bool {
    headers.get_all(name).iter().any(|present| present == value)
}

fn counts(headers: &HeaderMap) -> [usize; 6] {
    NAMES.map(|name| headers.get_all(name).iter().count())
}

#[test]
fn each_recipient_gets_what_is_meant_for_it_whatever_the_bytes() {
    let others = [Recipient::Policy, Recipient::AuthService(0), Recipient::RequestHook];
    for seed in 0..LOGS {
        let story = Story::generate(seed, false);
        let twin = Story::generate(seed, true);
        for recipient in [Recipient::Service, others[seed as usize % others.len()]] {
            let headers = story.headers_of(recipient);
            let mut result = story.check_added_values(recipient, &headers);
            result = result.and(story.check_clients_values(recipient, &headers));
            if counts(&headers) != counts(&twin.headers_of(recipient)) {
                result = Err("equal values change the view");
            }
            assert_eq!(result, Ok(()), "seed {seed}, for {recipient:?}: {headers:?}\n{story:#?}");
        }
    }
}

#[test]
fn a_withheld_value_does_not_become_an_identity_in_a_third_attempt() {
    let name = HeaderName::from_static("x-note");
    let first = HeaderLog::default();
    let mut second = first.fork(first.position());
    second.set_foreign(Author::Plugin(0), Some(Foreign::Tried));
    second.record(Author::Plugin(0), Edit::Set(name.clone(), HeaderValue::from_static("for the first")));
    let third = second.fork(second.position());
    assert!(!third.view(HeaderMap::new(), Recipient::Service).contains_key(name));
}
