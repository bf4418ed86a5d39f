//! A value that is kept in memory and saved in `data_dir`.

use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::data_dir::{DataDir, DataDirError, DataFile};

/// A value that survives restarts if the node has a `data_dir`. Change `value`, and then call [`Persistent::save`].
pub(crate) struct Persistent<T> {
    pub(crate) value: Mutex<T>,
    /// The value that the file has. The lock is held during a write, so writes do not overlap.
    saved: tokio::sync::Mutex<T>,
    file: Option<DataFile<T>>,
}

impl<T: Clone + Default + PartialEq + Serialize + DeserializeOwned + Send + 'static> Persistent<T> {
    /// Reads the file `name`. The value starts as the default if there is no such file or no `data_dir`.
    pub(crate) fn load(
        data_dir: Option<&DataDir>,
        name: &str,
        format: u32,
    ) -> Result<Persistent<T>, DataDirError> {
        let file = data_dir.map(|dir| dir.file::<T>(name, format));
        let saved = file.as_ref().map(DataFile::read).transpose()?.flatten().unwrap_or_default();
        Ok(Persistent { value: saved.clone().into(), saved: saved.into(), file })
    }

    /// Writes the value if it has changed. A failure is logged, and the next call retries the write.
    pub(crate) async fn save(&self) {
        let mut saved = self.saved.lock().await;
        let Some(file) = self.file.clone() else { return };
        if *self.value.lock() == *saved {
            return;
        }

        let value = self.value.lock().clone();
        let write = spawn_blocking(move || file.overwrite(&value).map(|()| value).map_err(|e| e.to_string()));
        match write.await.unwrap_or_else(|e| Err(e.to_string())) {
            Ok(value) => *saved = value,
            Err(error) => warn!(error, "cannot save a file in data_dir"),
        }
    }
}
