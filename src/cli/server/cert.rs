//! `cert`: makes and shows certificates of the cluster plane.

use std::{
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use ottla_core::{
    base::{Clock as _, ClusterId, NodeId, SystemClock, shell_word, text},
    config::{ClusterSecret, ClusterSecrets},
};
use ottla_transport::cert::{self, Files, NewNode, Request, Summary};
use serde::Serialize;

use crate::common::{failure::Failure, output::Out};

/// How much of a secret file is read. Two secrets in UTF-16 take 300 bytes.
const SECRET_FILE_MAX_BYTES: u64 = 4096;

#[derive(Debug, Subcommand)]
pub(crate) enum Cert {
    /// Generate a cluster secret, from which nodes issue their own certificates
    Secret {
        /// Write the secret to this new file, with mode 0600 (default: standard output)
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// ID of an existing cluster, to rotate its secret (default: a new cluster ID)
        #[arg(long, value_name = "CLUSTER", allow_hyphen_values = true)]
        cluster: Option<String>,
    },
    /// Create a certificate authority (CA) and a new cluster ID
    Ca {
        /// Output directory for the CA certificate and key; keep the key off the nodes
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
        /// ID of an existing cluster, to create an additional CA for it (default: a new cluster ID)
        #[arg(long, value_name = "CLUSTER", allow_hyphen_values = true)]
        cluster: Option<String>,
        /// Export the CA of the cluster secret in this file, to switch between a secret and
        /// certificate files
        #[arg(long, value_name = "FILE", conflicts_with = "cluster")]
        secret_file: Option<PathBuf>,
        /// Validity period in days
        #[arg(long, default_value_t = 3650, value_name = "DAYS")]
        days: u32,
    },
    /// Create a node certificate signed by a CA from 'ottla cert ca'
    Node(Node),
    /// Create a private key and a certificate signing request (CSR) for your own CA
    Request(OwnCa),
    /// Show the identity and expiry date of certificates
    Show {
        /// PEM certificate file, or a directory created by 'ottla cert'
        path: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Node {
    /// Directory that contains the CA
    #[arg(long, value_name = "DIR")]
    ca: PathBuf,
    /// Node ID
    #[arg(long, value_name = "ID")]
    node: u32,
    /// Host name or IP address of the node (repeatable)
    #[arg(long, value_name = "NAME")]
    host: Vec<String>,
    /// Output directory (default: node-ID inside the CA directory)
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Validity period in days
    #[arg(long, default_value_t = 365, value_name = "DAYS")]
    days: u32,
    /// Replace an existing certificate; a running node reloads it automatically
    #[arg(long)]
    renew: bool,
}

#[derive(Debug, Args)]
pub(crate) struct OwnCa {
    /// Node ID
    #[arg(long, value_name = "ID")]
    node: u32,
    /// Cluster ID printed by the first request (default: a new cluster ID)
    #[arg(long, value_name = "CLUSTER", allow_hyphen_values = true)]
    cluster: Option<String>,
    /// Host name or IP address of the node (repeatable)
    #[arg(long, value_name = "NAME")]
    host: Vec<String>,
    /// Output directory for the key and the CSR
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
}

pub(crate) fn run(command: Cert, out: &mut Out) -> Result<(), Failure> {
    let now_ms = SystemClock.wall_ms();
    match command {
        Cert::Secret { file, cluster } => secret(file.as_deref(), cluster, out),
        Cert::Ca { dir, cluster, secret_file, days } => {
            let cluster_id = match secret_file {
                Some(file) => {
                    let secret = read_secret(&file)?;
                    cert::export_ca(&dir, &secret, now_ms, days)?;
                    secret.cluster_id()
                }
                None => cert::new_ca(&dir, cluster_id(cluster)?, now_ms, Some(days))?,
            };
            report_ca(&dir, cluster_id, out)
        }
        Cert::Node(node) => make_node(node, now_ms, out),
        Cert::Request(request) => make_request(request, out),
        Cert::Show { path } => show(&path, now_ms, out),
    }
}

#[derive(Serialize)]
struct Made<'a> {
    cluster_id: String,
    files: Vec<&'a Path>,
}

fn cluster_id(text: Option<String>) -> Result<Option<ClusterId>, Failure> {
    let parsed = text.map(|text| text.parse::<ClusterId>()).transpose();
    parsed.map_err(|error| Failure::usage(format!("--cluster: {error}")))
}

#[derive(Serialize)]
struct NewSecret<'a> {
    cluster_id: String,
    fingerprint: String,
    file: Option<&'a Path>,
    /// Absent if it was written to a file.
    secret: Option<String>,
}

fn secret(file: Option<&Path>, cluster: Option<String>, out: &mut Out) -> Result<(), Failure> {
    let secret = cert::new_secret(cluster_id(cluster)?, file)?;
    let (cluster_id, fingerprint) = (secret.cluster_id().to_string(), secret.fingerprint());
    if out.is_json() {
        let secret = file.is_none().then(|| secret.expose());
        return out.json(&NewSecret { cluster_id, fingerprint, file, secret });
    }
    // Nothing else, so that the output can be redirected or piped.
    let Some(file) = file else { return out.note(&secret.expose()) };
    out.note(&format!(
        "wrote a secret for cluster {cluster_id} to {} (fingerprint {fingerprint})",
        file.display()
    ))?;
    out.note("  next: copy the file to every node, and set ottla.cluster.secret.file to its path")
}

fn read_secret(path: &Path) -> Result<ClusterSecret, Failure> {
    let read = || {
        let mut bytes = Vec::new();
        File::open(path)?.take(SECRET_FILE_MAX_BYTES).read_to_end(&mut bytes)?;
        text::decode_file(&bytes)
    };
    let text = read().map_err(|source| Failure::File { path: path.to_owned(), source })?;
    let invalid = |cause: &str| Failure::usage(format!("--secret-file {} {cause}", path.display()));
    let secrets = text.parse::<ClusterSecrets>().map_err(|error| invalid(&error.to_string()))?;
    match secrets.as_slice() {
        [secret] => Ok(secret.clone()),
        _ => Err(invalid("has two secrets; finish the rotation first")),
    }
}

fn report_ca(dir: &Path, cluster_id: ClusterId, out: &mut Out) -> Result<(), Failure> {
    let cluster_id = cluster_id.to_string();
    let shown = dir.display();
    if out.is_json() {
        let files = vec![dir];
        return out.json(&Made { cluster_id, files });
    }
    out.note(&format!("created the CA for cluster {cluster_id} in {shown}"))?;
    out.note(&format!(
        "  next: for each node, run 'ottla cert node --ca {} --node ID --host NAME'",
        shell_word(&dir.to_string_lossy())
    ))
}

fn make_node(node: Node, now_ms: i64, out: &mut Out) -> Result<(), Failure> {
    let directory = node.dir.unwrap_or_else(|| node.ca.join(format!("node-{}", node.node)));
    let new = NewNode {
        ca: node.ca,
        directory,
        node_id: NodeId(node.node),
        hosts: node.host,
        days: node.days,
        renew: node.renew,
    };
    let files = cert::new_node(&new, now_ms)?;
    let cluster_id = files.load(new.node_id, now_ms)?.cluster_id().to_string();
    let Files { ca, certificate, key } = &files;
    if out.is_json() {
        return out.json(&Made { cluster_id, files: vec![ca, certificate, key] });
    }
    out.note(&format!("created the certificate for node {} of cluster {cluster_id}", new.node_id))?;
    out.note("  next: copy the files to the node and set their paths in its configuration:")?;
    for (name, path) in [("ca", ca), ("cert", certificate), ("key", key)] {
        // A quoted key is valid TOML both above and inside an `[ottla]` table.
        let path = toml::Value::from(path.display().to_string());
        out.note(&format!("    \"ottla.cluster.tls.{name}\" = {path}"))?;
    }
    Ok(())
}

fn make_request(own: OwnCa, out: &mut Out) -> Result<(), Failure> {
    let cluster_id = cluster_id(own.cluster)?;
    let request =
        Request { directory: own.dir, cluster_id, node_id: NodeId(own.node), hosts: own.host };
    let (cluster_id, path) = cert::new_request(&request)?;
    let cluster_id = cluster_id.to_string();
    if out.is_json() {
        return out.json(&Made { cluster_id, files: vec![&path] });
    }
    out.note(&format!("created a signing request for node {} of cluster {cluster_id}", own.node))?;
    out.note(&format!(
        "  next: sign {} with your CA, keeping its names and extended key usages (serverAuth, \
         clientAuth); for the other nodes, pass --cluster {cluster_id}",
        path.display()
    ))
}

#[derive(Serialize)]
struct Row {
    file: PathBuf,
    valid: bool,
    days_left: i64,
    #[serde(flatten)]
    certificate: Summary,
}

fn show(path: &Path, now_ms: i64, out: &mut Out) -> Result<(), Failure> {
    let files = if path.is_dir() {
        let found = [path.join("ca.crt"), path.join("node.crt")];
        found.into_iter().filter(|file| file.exists()).collect()
    } else {
        vec![path.to_owned()]
    };
    if files.is_empty() {
        return Err(Failure::usage(format!(
            "{} contains neither ca.crt nor node.crt",
            path.display()
        )));
    }
    let mut rows = Vec::new();
    for file in files {
        for certificate in cert::read_summaries(&file)? {
            rows.push(Row {
                file: file.clone(),
                valid: (certificate.not_before_ms..=certificate.not_after_ms).contains(&now_ms),
                days_left: (certificate.not_after_ms - now_ms).div_euclid(86_400_000),
                certificate,
            });
        }
    }
    let columns = ["file", "kind", "cluster", "node", "hosts", "valid until", "days left"];
    out.rows(&rows, &columns, |row| {
        let one = &row.certificate;
        vec![
            row.file.display().to_string(),
            if one.is_ca { "CA" } else { "node" }.to_owned(),
            one.cluster_id.clone().unwrap_or_else(|| "-".to_owned()),
            one.node_id.map_or_else(|| "-".to_owned(), |id| id.to_string()),
            if one.hosts.is_empty() { "-".to_owned() } else { one.hosts.join(",") },
            one.last_day().to_string(),
            if row.valid {
                row.days_left.to_string()
            } else {
                "expired or not yet valid".to_owned()
            },
        ]
    })
}
