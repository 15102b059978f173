//! Loads the library of ONNX Runtime, and models into it.

use std::env::consts::DLL_EXTENSION;
use std::path::{Path, PathBuf};
use std::process::Command;

use mobula_actors::Fault;
use mobula_actors::demand::{DeviceKind, DeviceShare};
use ort::environment::Environment;
use ort::ep::{CUDA, ExecutionProvider};
use ort::session::Session;
use parking_lot::Mutex;

/// The name of the library, before its version and extension.
const LIBRARY: &str = "libonnxruntime.";

/// `ort` allows one environment in the lifetime of a process, and has no way to get it back.
static ENVIRONMENT: Mutex<Option<Environment>> = Mutex::new(None);

pub(super) fn environment() -> Result<Environment, Fault> {
    let mut shared = ENVIRONMENT.lock();
    if let Some(environment) = &*shared {
        return Ok(environment.clone());
    }
    check_telemetry()?;
    let named = std::env::var_os("ORT_DYLIB_PATH").map(PathBuf::from);
    let library = named
        .or_else(library_of_python)
        .unwrap_or_else(|| format!("{LIBRARY}{DLL_EXTENSION}").into());
    let builder = ort::init_from(library).map_err(|cause| {
        Fault::new(format!(
            "{cause}; run `pip install onnxruntime`, or set ORT_DYLIB_PATH to {LIBRARY}{DLL_EXTENSION}"
        ))
    })?;
    Ok(shared.insert(builder.with_telemetry(false).build()?).clone())
}

/// A GPU that placement has assigned must work. Without a demand, the first GPU is tried.
pub(super) fn session(
    environment: &Environment,
    weights: &Path,
    device: Option<DeviceShare>,
) -> Result<Session, Fault> {
    let providers = match device {
        Some(DeviceShare { kind: DeviceKind::Cuda, ordinal, .. }) => {
            vec![CUDA::default().with_device_id(ordinal as i32).build().error_on_failure()]
        }
        None if CUDA::is_available()? => vec![CUDA::default().build()],
        _ => Vec::new(),
    };
    let builder = Session::builder(environment)?.with_intra_threads(1)?;
    Ok(builder.with_execution_providers(providers)?.commit_from_file(weights)?)
}

/// The library may report its start before its API can forbid that, and a process with threads cannot
/// safely change its own environment.
fn check_telemetry() -> Result<(), Fault> {
    if std::env::var_os("ORT_DISABLE_TELEMETRY").is_some_and(|value| value == "1") {
        return Ok(());
    }
    Err(Fault::new("set ORT_DISABLE_TELEMETRY=1, so that ONNX Runtime does not report its use"))
}

fn library_of_python() -> Option<PathBuf> {
    let script = "import importlib.util as util; print(util.find_spec('onnxruntime').origin)";
    let output = Command::new("python3")
        .args(["-c", script])
        // Python would search the working directory first, which may hold untrusted data.
        .current_dir("/")
        .output()
        .ok()
        .filter(|it| it.status.success())?;
    let folder = Path::new(str::from_utf8(&output.stdout).ok()?.trim()).with_file_name("capi");
    let mut files = folder.read_dir().ok()?.flatten();
    files
        .find(|file| file.file_name().to_string_lossy().starts_with(LIBRARY))
        .map(|file| file.path())
}
