//! The error reference, from the error catalog.

use piko_wire::failure::catalog::{Entry, SECTIONS};

use crate::markdown::{Page, code, link_to, prose};

const INTRO: &str = "\
A response with an `x-piko-error` header comes from a node or an agent. Any other response comes from the service, a
plugin or the load balancer. The `x-request-id` header identifies the request in the logs of the node, the agent and the
service.

The JSON body repeats the code and the request ID. The code also appears in the node's access log (`error`) and in
`piko_proxy_errors_total{code}`. Codes that start with `service_` come from the agent, which also logs a warning with a
hint and a count, once a minute per listener and code.

Most JSON bodies also have a `hint` with the next step. It is meant for people, and its text can change. If the address may \
be the cause, `host` and `endpoint` say what the node saw. They only repeat what the request named, so they never reveal a \
tenant, the endpoint behind a custom domain or the target of a route. An agent that connects to the proxy port with a valid \
token is refused, and gets `agent_url` if the node has a `proxy.agent_host`.";

const ERROR_PAGES: &str = "\
A browser (`Accept: text/html`) gets the same message, code and request ID as an HTML page, from both nodes and agents.

To replace that page, set `proxy.error_pages.dir` to a directory of templates. The node looks for the code
(`no_upstream.html`), then the status (`502.html`), then `error.html`. Templates can use `{{status}}`, `{{code}}`,
`{{words}}` (the message) and `{{request_id}}`. They are read at startup and on each reload, and may be up to 256 KiB each.";

pub(crate) fn page() -> Page {
    let mut page = Page::new("Error codes", "crates/wire/src/failure/catalog");
    page.text(INTRO);
    let index = SECTIONS.map(|section| {
        let codes: Vec<_> = section.entries.iter().map(|entry| link_to(&code(entry.code))).collect();
        [link_to(section.title), codes.join(", ")]
    });
    page.table(["Area", "Codes"], index);
    for section in SECTIONS {
        page.heading(2, section.title);
        for entry in section.entries {
            add_entry(&mut page, entry);
        }
    }
    page.heading(2, "Error pages");
    page.text(ERROR_PAGES);
    page
}

fn add_entry(page: &mut Page, entry: &Entry) {
    let status = entry.status_text().unwrap_or_else(|| "unchanged".to_owned());
    page.heading(3, &code(entry.code));
    page.text(&prose(entry.meaning));
    page.text(&format!(
        "- **Status:** {status}\n- **Who acts:** {}\n- **What to do:** {}",
        entry.owner.name(),
        prose(entry.hint)
    ));
}
