//! The directory of a server's local state.

use std::{
    env, fs, io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

pub(super) struct StateDirectory {
    pub(super) path: PathBuf,
    /// Whether no later server would find it again.
    is_temporary: bool,
}

impl StateDirectory {
    /// The default is named after the port, so that several servers can share a machine.
    pub(super) fn new(
        configured: Option<&str>,
        port: u16,
        is_random_port: bool,
    ) -> io::Result<Self> {
        if let Some(path) = configured {
            return Ok(Self { path: path.into(), is_temporary: false });
        }
        let user = rustix::process::geteuid().as_raw();
        let parent = env::temp_dir().join(format!("ottla-sql-{user}"));
        create_private(&parent, user)?;
        Ok(Self { path: parent.join(port.to_string()), is_temporary: is_random_port })
    }
}

impl Drop for StateDirectory {
    fn drop(&mut self) {
        if self.is_temporary {
            // It may not exist, and a leftover only takes space.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

/// State holds the contents of topics, and any user can create a name in the temporary directory.
fn create_private(path: &Path, user: u32) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    let found = path.symlink_metadata()?;
    if !found.is_dir() || found.uid() != user || found.mode() & 0o077 != 0 {
        return Err(io::Error::other(format!("other users can access {}", path.display())));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn the_default_directory_must_be_private() {
        let (root, user) = (tempfile::tempdir().unwrap(), rustix::process::geteuid().as_raw());
        let (own, link) = (root.path().join("own"), root.path().join("link"));
        create_private(&own, user).unwrap();
        symlink(&own, &link).unwrap();
        assert!(create_private(&own, user).is_ok() && create_private(&own, user + 1).is_err());
        assert!(create_private(&link, user).is_err());
        fs::set_permissions(&own, fs::Permissions::from_mode(0o755)).unwrap();
        assert!(create_private(&own, user).is_err());
    }
}
