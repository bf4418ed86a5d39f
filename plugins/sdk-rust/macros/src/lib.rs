//! The `#[plugin]` attribute. It only looks for method names, so it needs no Rust parser.

use proc_macro::{Delimiter, Group, TokenStream, TokenTree};

/// Exports an `impl Plugin for T` block as the component, and tells the node which hooks it implements.
#[proc_macro_attribute]
pub fn plugin(arguments: TokenStream, item: TokenStream) -> TokenStream {
    expand(&arguments, item.clone()).unwrap_or_else(|message| {
        let mut output = code(&format!("::core::compile_error!({message:?});"));
        output.extend(item);
        output
    })
}

/// Adds the constants `HOOKS` and `MORE_HOOKS` to the impl block, and exports its type after the block.
fn expand(arguments: &TokenStream, item: TokenStream) -> Result<TokenStream, &'static str> {
    const USAGE: &str = "#[plugin] takes no arguments and belongs on `impl Plugin for YourType { ... }`";
    let mut head: Vec<TokenTree> = item.into_iter().collect();
    let body = match head.pop() {
        Some(TokenTree::Group(body)) if body.delimiter() == Delimiter::Brace && arguments.is_empty() => body,
        _ => return Err(USAGE),
    };
    let for_keyword = head.iter().position(|token| is_ident(token, "for")).ok_or(USAGE)?;
    let plugin_type: TokenStream = head[for_keyword + 1..].iter().cloned().collect();

    let (unions, more_hooks) = find_hooks(body.stream())?;
    let mut items = body.stream();
    items.extend(code(&format!(
        "const HOOKS: ::piko_plugin_sdk::Hooks = ::piko_plugin_sdk::Hooks::empty(){unions};
         const MORE_HOOKS: &[&str] = &{more_hooks:?};"
    )));
    let mut extended = Group::new(Delimiter::Brace, items);
    extended.set_span(body.span());

    let mut output: TokenStream = head.into_iter().chain([extended.into()]).collect();
    output.extend(code("::piko_plugin_sdk::__export!"));
    output.extend([TokenTree::from(Group::new(Delimiter::Brace, plugin_type))]);
    Ok(output)
}

/// Finds the hooks among the items of an impl block. Returns a `.union(...)` call for each hook that has a flag in
/// `Hooks`, and the names of the other hooks.
fn find_hooks(items: TokenStream) -> Result<(String, Vec<String>), &'static str> {
    let tokens = flatten(items);
    let mut unions = String::new();
    let mut more_hooks = Vec::new();
    for pair in tokens.windows(2) {
        match pair {
            [keyword, TokenTree::Ident(name)] if is_ident(keyword, "fn") => {
                let name = name.to_string().trim_start_matches("r#").to_uppercase();
                if matches!(name.as_str(), "ON_AUTHENTICATE" | "ON_LOCAL_RESPONSE" | "ON_UNLOAD") {
                    more_hooks.push(name.to_lowercase().replace('_', "-"));
                } else if name.starts_with("ON_") {
                    unions += &format!(".union(::piko_plugin_sdk::Hooks::{name})");
                }
            }
            // A hook that a macro generates would be invisible here, and never be called.
            [TokenTree::Ident(_), TokenTree::Punct(bang)] if bang.as_char() == '!' => {
                return Err("#[plugin] cannot see hooks inside a macro call: write each hook as a method");
            }
            _ => {}
        }
    }
    Ok((unions, more_hooks))
}

/// Unwraps the invisible groups that `macro_rules!` puts around its arguments.
fn flatten(stream: TokenStream) -> Vec<TokenTree> {
    let unwrap = |token| match token {
        TokenTree::Group(group) if group.delimiter() == Delimiter::None => flatten(group.stream()),
        token => vec![token],
    };
    stream.into_iter().flat_map(unwrap).collect()
}

fn is_ident(token: &TokenTree, name: &str) -> bool {
    matches!(token, TokenTree::Ident(ident) if ident.to_string() == name)
}

fn code(text: &str) -> TokenStream {
    text.parse().expect("the generated code is valid Rust")
}
