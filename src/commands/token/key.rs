//! The `piko token key` command.

use std::path::Path;
use std::process::ExitCode;

use piko_auth::sign::{self, Signer};

use crate::commands::support::{process, secrets};

/// Introduces a snippet for `upstream.auth`.
const FOR_AGENTS: &str = "Give each port its own key. The node configuration below makes this the key for agents.\n\
                          For clients, replace `upstream` with `proxy`. For the admin API, replace it with `admin`.";

/// Generate a token signing key, in a file readable only by its owner.
#[derive(clap::Args)]
#[command(after_help = "Example: piko token key agents.key\n\
                  For a key pair, the public key is written to FILE.pub (PEM) and FILE.jwks.json (JWKS).\n\
                  RSA keys: openssl genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:3072 -out FILE")]
pub(crate) struct Args {
    /// File to create; must not exist.
    file: String,
    /// With HS256, one secret signs and verifies tokens. With the others, nodes only need the public key.
    #[arg(long, short, value_name = "algorithm", default_value = "HS256",
          value_parser = ["HS256", "ES256", "ES384", "EdDSA"])]
    algorithm: String,
}

pub(super) fn run(Args { file, algorithm }: &Args) -> anyhow::Result<ExitCode> {
    let text = match algorithm.as_str() {
        "HS256" => {
            secrets::write_new(Path::new(file), &(secrets::random()? + "\n"), true)?;
            format!(
                "{file} is a secret: it both signs and verifies tokens.\n{FOR_AGENTS}\n\n  \
                 upstream:\n    auth:\n      hmac_secret_key: ${{PIKO_AGENTS_KEY}}\n\n  \
                 PIKO_AGENTS_KEY=\"$(cat {file})\" piko server --config.path server.yaml --config.expand-env\n"
            )
        }
        _ => pair(file, algorithm)?,
    };
    process::print(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn pair(file: &str, algorithm: &str) -> anyhow::Result<String> {
    let pair = sign::new_pair(algorithm)?;
    let signer = Signer::from_text(&pair.private)?;
    let set = serde_json::to_string_pretty(&signer.key_set())? + "\n";
    let public_file = format!("{file}.pub");
    let set_file = format!("{file}.jwks.json");
    secrets::write_all_new(&[
        (Path::new(file), &pair.private, true),
        (Path::new(&public_file), &pair.public, false),
        (Path::new(&set_file), &set, false),
    ])?;
    let at = std::path::absolute(&set_file)?;
    let by_pem = match algorithm {
        "EdDSA" => String::new(),
        _ => format!(
            "or\n\n  upstream:\n    auth:\n      ecdsa_public_key: |\n{}\n",
            pair.public.lines().map(|line| format!("        {line}\n")).collect::<String>()
        ),
    };
    Ok(format!(
        "{file} signs tokens: keep it private, even from nodes. {public_file} and {set_file} verify them.\n\
         {FOR_AGENTS}\n\n  \
         upstream:\n    auth:\n      jwks: {{endpoint: \"file://{}\"}}\n\n{by_pem}",
        at.display()
    ))
}
