//! The `piko cert` command, and its local certificate authority for trying out TLS. That is for development only:
//! there is no revocation, and anyone with access to the directory can issue certificates.

mod renew;

use std::net::IpAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, bail};
use clap::Subcommand;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};

use crate::commands::support::{process, secrets};

/// The CA's lifetime, longer than that of the certificates it signs.
const CA_DAYS: u32 = 3650;
/// The CA's common name. Certificates identify their issuer by this name and its key.
const CA_NAME: &str = "piko development CA";

/// Create development certificates, or renew an ACME certificate.
#[derive(Subcommand)]
#[command(after_help = "Example with mTLS:\n  \
                  piko cert new node --host localhost\n  \
                  piko cert new agent-1 --client\n  \
                  piko server --upstream.tls.cert certs/node.pem --upstream.tls.key certs/node-key.pem \\\n    \
                  --upstream.tls.client-cas certs/ca.pem\n  \
                  piko agent http my-endpoint 4000 --connect.url https://localhost:8001 \\\n    \
                  --connect.tls.root-cas certs/ca.pem --connect.tls.cert certs/agent-1.pem --connect.tls.key certs/agent-1-key.pem")]
pub(crate) enum Command {
    /// Create a CA: the certificate ca.pem and the signing key ca-key.pem.
    Ca(DirArgs),
    New(NewArgs),
    Renew(Box<renew::Args>),
}

#[derive(clap::Args)]
pub(crate) struct DirArgs {
    /// Directory for certificates and keys; created if missing.
    #[arg(long, value_name = "DIR", default_value = "certs")]
    dir: String,
}

impl DirArgs {
    fn create(&self) -> anyhow::Result<&Path> {
        std::fs::create_dir_all(&self.dir).with_context(|| format!("create {}", self.dir))?;
        Ok(Path::new(&self.dir))
    }
}

/// Create a certificate NAME.pem and its key NAME-key.pem, and the CA if there is none.
#[derive(clap::Args)]
#[command(after_help = "Examples: piko cert new node --host '*.example.com,10.0.0.1'\n          \
                        piko cert new my-agent --client")]
pub(crate) struct NewArgs {
    /// Base name of the files, and the certificate's common name.
    name: String,
    /// Host names and IP addresses to include; wildcards such as *.example.com are allowed [default:
    /// localhost,127.0.0.1,::1].
    #[arg(long, value_name = "HOST,...", value_delimiter = ',')]
    host: Vec<String>,
    /// Create a client-only certificate, for an agent or a client. By default it is for a node, which is both server
    /// and client.
    #[arg(long, conflicts_with = "host")]
    client: bool,
    /// Validity period.
    #[arg(long, value_name = "TIME", default_value = "365d", value_parser = secrets::parse_lifetime)]
    expires: Duration,
    #[command(flatten)]
    location: DirArgs,
}

pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    let text = match command {
        Command::Ca(location) => {
            let dir = location.create()?;
            new_ca(dir)?;
            format!(
                "created the CA certificate {}; keep {} private\n",
                file(dir, "ca.pem"),
                file(dir, "ca-key.pem")
            )
        }
        Command::New(args) => new(args.location.create()?, &args)?,
        Command::Renew(args) => return renew::run(*args),
    };
    process::print(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn file(dir: &Path, name: &str) -> String {
    dir.join(name).display().to_string()
}

fn new_ca(dir: &Path) -> anyhow::Result<()> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).context("generate a key")?;
    let cert = ca_params().self_signed(&key).context("create a certificate")?;
    secrets::write_all_new(&[
        (&dir.join("ca-key.pem"), &key.serialize_pem(), true),
        (&dir.join("ca.pem"), &cert.pem(), false),
    ])
}

/// The name is fixed, so the issuer can be reconstructed from its key alone.
fn ca_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, CA_NAME);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_validity(&mut params, Duration::from_secs(u64::from(CA_DAYS) * 24 * 3600));
    params
}

/// Sets the validity period, backdated by a day to allow for clock skew.
fn set_validity(params: &mut CertificateParams, lifetime: Duration) {
    let now = SystemTime::now();
    params.not_before = (now - Duration::from_secs(24 * 3600)).into();
    params.not_after = (now + lifetime).into();
}

fn new(dir: &Path, args: &NewArgs) -> anyhow::Result<String> {
    let name = args.name.as_str();
    if name.is_empty() || name.contains('/') || name.starts_with('.') || name == "ca" {
        bail!("invalid NAME for files in {}: {name:?}; use a name like node or agent-1", dir.display());
    }
    let created_ca = !dir.join("ca-key.pem").exists();
    if created_ca {
        new_ca(dir)?;
    }
    let path = dir.join("ca-key.pem");
    let text = piko_units::file::read_pem(&path).with_context(|| format!("read {}", path.display()))?;
    let ca_key = KeyPair::from_pem(&text)
        .with_context(|| format!("{} is not a key created by `piko cert ca`", path.display()))?;
    let issuer = Issuer::new(ca_params(), ca_key);

    let mut hosts = args.host.clone();
    if hosts.is_empty() && !args.client {
        hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).to_vec();
    }
    let mut params = CertificateParams::default();
    for host in &hosts {
        params.subject_alt_names.push(match host.parse::<IpAddr>() {
            Ok(ip) => SanType::IpAddress(ip),
            Err(_) => SanType::DnsName(host.as_str().try_into().with_context(|| format!("--host {host:?}"))?),
        });
    }
    params.distinguished_name.push(DnType::CommonName, name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    // Nodes are also clients of other nodes.
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if !args.client {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    params.use_authority_key_identifier_extension = true;
    if args.expires.is_zero() {
        bail!("--expires: must be greater than 0, such as 90d");
    }
    set_validity(&mut params, args.expires);
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).context("generate a key")?;
    let cert = params.signed_by(&key, &issuer).context("create a certificate")?;
    let cert_file = dir.join(format!("{name}.pem"));
    let key_file = dir.join(format!("{name}-key.pem"));
    secrets::write_all_new(&[(&key_file, &key.serialize_pem(), true), (&cert_file, &cert.pem(), false)])?;
    let ca_note = if created_ca {
        format!("created the CA certificate {}\n", file(dir, "ca.pem"))
    } else {
        String::new()
    };
    let purpose = if args.client { "client authentication".to_owned() } else { hosts.join(", ") };
    Ok(format!(
        "{ca_note}created {} with the key {} for {purpose}\nTo trust it, use the CA certificate {}\n",
        cert_file.display(),
        key_file.display(),
        file(dir, "ca.pem")
    ))
}
