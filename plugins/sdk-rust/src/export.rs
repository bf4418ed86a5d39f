//! The component's exports, which forward to a [`Plugin`].

use std::any::Any;
use std::cell::Cell;
use std::marker::PhantomData;

use crate::bindings::exports::piko::plugin as exports;
use crate::sys::http;
use crate::{
    Admission, Authentication, Completion, Config, Hooks, Listener, Plugin, Request, ResponseHead,
    ResponseVerdict, Verdict,
};

/// Exports a [`Plugin`] as the component. `#[plugin]` expands to this.
#[doc(hidden)]
#[macro_export]
macro_rules! __export {
    ($plugin:ty) => {
        type __PikoExports = $crate::export::Exports<$plugin>;
        $crate::bindings::export!(__PikoExports with_types_in $crate::bindings);
    };
}

/// The type that implements every exported interface for the plugin `P`.
pub struct Exports<P>(PhantomData<P>);

thread_local! {
    // A plain `static` would require plugins to be `Sync`.
    static PLUGIN: Cell<Option<&'static dyn Any>> = const { Cell::new(None) };
}

/// Runs a hook on this instance's plugin. `hook` is the hook's flag, or empty for a hook of [`Plugin::MORE_HOOKS`].
#[inline]
fn call<P: Plugin, T>(hook: Hooks, run: impl FnOnce(&P) -> crate::Result<T>) -> Result<T, String> {
    // The condition is constant, so an unimplemented hook compiles to a trap.
    let may_be_implemented =
        if hook.is_empty() { !P::MORE_HOOKS.is_empty() } else { P::HOOKS.contains(hook) };
    if !may_be_implemented {
        std::process::abort();
    }
    let plugin = PLUGIN.get().and_then(<dyn Any>::downcast_ref).expect("the node calls init first");
    run(plugin).map_err(describe)
}

/// Formats an error with its causes.
#[cold]
fn describe(error: crate::Error) -> String {
    let mut message = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        let cause = cause.to_string();
        if !message.contains(&cause) {
            message = format!("{message}: {cause}");
        }
    }
    message
}

impl<P: Plugin> exports::lifecycle::Guest for Exports<P> {
    fn hooks() -> Hooks {
        P::HOOKS
    }

    fn init(config: String) -> Result<(), String> {
        // The node sees a panic only as a trap, so log its location and message, joined in one line.
        std::panic::set_hook(Box::new(|panic| {
            crate::log::write(crate::log::Level::Error, &panic.to_string().replacen(":\n", ": ", 1));
        }));
        let plugin = P::new(&Config::from(config)).map_err(describe)?;
        PLUGIN.set(Some(Box::leak(Box::new(plugin))));
        Ok(())
    }
}

impl<P: Plugin> exports::request_hook::Guest for Exports<P> {
    fn on_request(request: &http::Request) -> Result<Verdict, String> {
        call(Hooks::ON_REQUEST, |plugin: &P| plugin.on_request(&Request(request)))
    }
}

impl<P: Plugin> exports::request_body_hook::Guest for Exports<P> {
    fn on_request_body(request: &http::Request, body: Vec<u8>) -> Result<Verdict, String> {
        call(Hooks::ON_REQUEST_BODY, |plugin: &P| plugin.on_request_body(&Request(request), &body))
    }
}

impl<P: Plugin> exports::response_hook::Guest for Exports<P> {
    fn on_response(request: &http::Request, head: &http::ResponseHead) -> Result<ResponseVerdict, String> {
        call(Hooks::ON_RESPONSE, |plugin: &P| plugin.on_response(&Request(request), &ResponseHead(head)))
    }
}

impl<P: Plugin> exports::response_body_hook::Guest for Exports<P> {
    fn on_response_body(
        request: &http::Request,
        head: &http::ResponseHead,
        body: Vec<u8>,
    ) -> Result<ResponseVerdict, String> {
        call(Hooks::ON_RESPONSE_BODY, |plugin: &P| {
            plugin.on_response_body(&Request(request), &ResponseHead(head), &body)
        })
    }
}

impl<P: Plugin> exports::response_chunk_hook::Guest for Exports<P> {
    fn on_response_chunk(request: &http::Request, chunk: Vec<u8>, end: bool) -> Result<(), String> {
        call(Hooks::ON_RESPONSE_CHUNK, |plugin: &P| plugin.on_response_chunk(&Request(request), &chunk, end))
    }
}

impl<P: Plugin> exports::complete_hook::Guest for Exports<P> {
    fn on_complete(request: &http::Request, completion: Completion) -> Result<(), String> {
        call(Hooks::ON_COMPLETE, |plugin: &P| plugin.on_complete(&Request(request), &completion))
    }
}

impl<P: Plugin> exports::listen_hook::Guest for Exports<P> {
    fn on_listen(listener: Listener) -> Result<Admission, String> {
        call(Hooks::ON_LISTEN, |plugin: &P| plugin.on_listen(&listener))
    }
}

impl<P: Plugin> exports::connect_hook::Guest for Exports<P> {
    fn on_connect(connection: &http::Request) -> Result<Admission, String> {
        call(Hooks::ON_CONNECT, |plugin: &P| plugin.on_connect(&Request(connection)))
    }
}

impl<P: Plugin> exports::tick_hook::Guest for Exports<P> {
    fn on_tick() -> Result<(), String> {
        call(Hooks::ON_TICK, P::on_tick)
    }
}

impl<P: Plugin> exports::more_hooks::Guest for Exports<P> {
    fn more_hooks() -> Vec<String> {
        let mut names: Vec<String> = P::MORE_HOOKS.iter().map(|name| (*name).to_owned()).collect();
        if P::AUTHENTICATE_REPLACES_REQUEST {
            names.push("authenticate-replaces-request".to_owned());
        }
        names
    }
}

impl<P: Plugin> exports::authenticate_hook::Guest for Exports<P> {
    fn on_authenticate(request: &http::Request) -> Result<Authentication, String> {
        call(Hooks::empty(), |plugin: &P| plugin.on_authenticate(&Request(request)))
    }
}

impl<P: Plugin> exports::transform_hook::Guest for Exports<P> {
    fn on_transform(request: &http::Request, chunk: Vec<u8>, end: bool) -> Result<Vec<u8>, String> {
        crate::body::run(&Request(request), chunk, end).map_err(describe)
    }
}

impl<P: Plugin> exports::local_response_hook::Guest for Exports<P> {
    fn on_local_response(
        request: &http::Request,
        head: &http::ResponseHead,
        body: Vec<u8>,
    ) -> Result<(), String> {
        call(Hooks::empty(), |plugin: &P| {
            plugin.on_local_response(&Request(request), &ResponseHead(head), &body)
        })
    }
}

impl<P: Plugin> exports::unload_hook::Guest for Exports<P> {
    fn on_unload() -> Result<(), String> {
        call(Hooks::empty(), P::on_unload)
    }
}
