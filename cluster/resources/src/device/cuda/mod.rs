//! GPUs, driven by CUDA. Its libraries are looked for when a device is opened: a program with this
//! feature runs without them, too.
//!
//! An owner has a stream of its own, and memory that the driver's pool gives. Products are cuBLAS's, the
//! best scores are found by a kernel whose code stands in `select.ptx`.

mod ceiling;
mod gpus;
mod handles;
mod kernels;
#[cfg(test)]
mod tests;

use std::mem::ManuallyDrop;
use std::sync::{Arc, Weak};

use bytemuck::Pod;
use cudarc::cublas::sys::cublasOperation_t::{CUBLAS_OP_N, CUBLAS_OP_T};
use cudarc::cublas::{self, CudaBlas, Gemm, GemmConfig};
use cudarc::driver::sys::CUdevice_attribute::{
    CU_DEVICE_ATTRIBUTE_PCI_BUS_ID, CU_DEVICE_ATTRIBUTE_PCI_DEVICE_ID,
    CU_DEVICE_ATTRIBUTE_PCI_DOMAIN_ID,
};
use cudarc::driver::sys::CUresult;
use cudarc::driver::{
    self, CudaContext, CudaFunction, CudaSlice, CudaStream, CudaView, CudaViewMut, DriverError,
    LaunchConfig, PushKernelArg,
};
use cudarc::nvrtc::Ptx;
use mobula_actors::demand::DeviceKind;

use super::best::{Best, Scored};
use super::buffer::{DType, Element, Memory};
use super::error::DeviceError;
use super::{Code, Device, Launch, Rows};
use handles::Handles;

pub use ceiling::Ceiling;
pub use gpus::{Gpu, gpus};
#[cfg(feature = "process")]
pub(crate) use gpus::{examine_driver, gpus_of_any_age, pci_numbers, uuid_of};

/// The kernel `select_best`: `compile.py` makes it of `select.cu`.
const KERNEL: &str = include_str!("select.ptx");
/// Columns that a block of the kernel looks at, and its threads, as in `select.cu`.
const SEGMENT: usize = 4_096;
const THREADS: u32 = 256;

/// Scores that are made at a time: many, since each time costs a wait for the GPU.
const TILE_BYTES: usize = 256 << 20;

/// Errors after which a context does nothing more: memory, a link or another device that failed, kernels
/// that did what they must not, and an end that MPS ordered.
const STICKY: [u32; 15] =
    [214, 220, 226, 700, 702, 710, 714, 715, 716, 717, 718, 719, 721, 810, 911];

/// A GPU, as used by one actor.
#[derive(Debug)]
pub struct Cuda {
    stream: Arc<CudaStream>,
    blas: ManuallyDrop<CudaBlas>,
    handles: Arc<Handles>,
    select: CudaFunction,
    name: String,
    /// Tells its memory that it exists.
    owner: Arc<()>,
}

impl Cuda {
    /// The GPU with this number in [`gpus`].
    ///
    /// # Errors
    /// [`DeviceError::Missing`]: there are fewer, or no driver or no cuBLAS; or the GPU has failed.
    #[allow(unsafe_code)]
    pub fn open(ordinal: u32) -> Result<Self, DeviceError> {
        let number = gpus::number_of(ordinal)?;
        // SAFETY: it loads a library and releases it. Without it, the next call to it would panic.
        if !unsafe { cublas::sys::is_culib_present() } {
            return Err(DeviceError::Missing("libcublas is not installed on this host".into()));
        }
        let context = context(number).map_err(failure)?;
        // SAFETY: what is allocated on a stream of ours is used and freed on that stream only, but for what
        // others read between two waits for all streams (see `near`).
        unsafe { context.disable_event_tracking() };
        let stream = context.new_stream().map_err(failure)?;
        let module = context.load_module(Ptx::from_src(KERNEL)).map_err(failure)?;
        let handles = Handles::of(number);
        let blas = match handles.take() {
            // SAFETY: its former owner has waited for all that it did with it.
            Some(mut blas) => unsafe { blas.set_stream(stream.clone()) }.map(|()| blas),
            None => CudaBlas::new(stream.clone()),
        };
        Ok(Self {
            blas: ManuallyDrop::new(blas.map_err(|error| refused(&error))?),
            handles,
            owner: Arc::default(),
            select: module.load_function("select_best").map_err(failure)?,
            name: context.name().map_err(failure)?,
            stream,
        })
    }

    /// Has cuBLAS multiply. It takes matrices column by column: `to` transposed is `b` times `a`
    /// transposed.
    #[allow(unsafe_code)]
    fn multiply<T>(&self, a: Rows<'_>, b: Rows<'_>, to: &mut Memory) -> Result<(), DeviceError>
    where
        CudaBlas: Gemm<T>,
        T: Element + From<f32>,
    {
        // A matrix has at most `i32::MAX` rows and columns.
        let [m, n, columns] = [a.count, b.count, a.columns].map(|side| side as i32);
        let config = GemmConfig {
            transa: CUBLAS_OP_T,
            transb: CUBLAS_OP_N,
            m: n,
            n: m,
            k: columns,
            alpha: T::from(1.0),
            lda: columns.max(1),
            ldb: columns.max(1),
            beta: T::from(0.0),
            ldc: n.max(1),
        };
        let (of_a, of_b) = (view::<T>(a.memory)?, view::<T>(b.memory)?);
        let (of_a, of_b) = (of_a.slice(a.elements()), of_b.slice(b.elements()));
        let mut to = view_mut::<T>(to)?;
        // SAFETY: the sizes are those of the views, and `to` has room for m times n elements, which
        // the caller has checked.
        let done = unsafe { self.blas.gemm(config, &of_b, &of_a, &mut to) };
        if let Err(error) = done {
            // What the stream says of it says more.
            self.finish()?;
            return Err(refused(&error));
        }
        Ok(())
    }

    fn finish(&self) -> Result<(), DeviceError> {
        self.stream.synchronize().map_err(|error| self.failure(error))
    }

    /// What an error means that may be one of an earlier operation. One that comes again stays, whatever
    /// its name.
    fn failure(&self, error: DriverError) -> DeviceError {
        match failure(error) {
            DeviceError::Refused(why) if self.stream.synchronize() == Err(error) => {
                DeviceError::lost(why)
            }
            error => error,
        }
    }

    /// The best scores of each segment of each row, and where they stand.
    #[allow(unsafe_code)]
    fn best_of_segments(
        &self,
        scores: &Memory,
        columns: usize,
        rows: usize,
        most: usize,
    ) -> Result<(Vec<f32>, Vec<u32>), DeviceError> {
        let segments = columns.div_ceil(SEGMENT);
        let found = rows * segments * most;
        let mut values = self.stream.alloc_zeros::<f32>(found).map_err(failure)?;
        let mut places = self.stream.alloc_zeros::<u32>(found).map_err(failure)?;
        let (scores, columns, most) = (view::<f32>(scores)?, columns as u32, most as u32);
        let mut launch = self.stream.launch_builder(&self.select);
        launch.arg(&scores).arg(&columns).arg(&most).arg(&mut values).arg(&mut places);
        let grid_dim = (rows as u32, segments as u32, 1);
        let config = LaunchConfig { grid_dim, block_dim: (THREADS, 1, 1), shared_mem_bytes: 0 };
        // SAFETY: the arguments are those of `select_best`. It reads `columns` scores of each row, and
        // writes `most` values and places for each block, for which there is room.
        unsafe { launch.launch(config) }.map_err(failure)?;
        let values = self.stream.clone_dtoh(&values).map_err(failure)?;
        let places = self.stream.clone_dtoh(&places).map_err(failure)?;
        self.finish()?;
        Ok((values, places))
    }
}

impl Device for Cuda {
    fn kind(&self) -> DeviceKind {
        DeviceKind::Cuda
    }

    fn name(&self) -> String {
        self.name.clone()
    }

    fn tile_bytes(&self) -> usize {
        TILE_BYTES
    }

    fn allocate(&mut self, bytes: usize) -> Result<Memory, DeviceError> {
        let memory = self.stream.alloc_zeros::<u8>(bytes.max(1));
        let full = |error| match failure(error) {
            DeviceError::Full { .. } => DeviceError::Full { asked: bytes as u64 },
            error => error,
        };
        let owner = Arc::downgrade(&self.owner);
        let _left = Left { stream: self.stream.clone(), owner };
        Ok(Box::new(Bytes { values: memory.map_err(full)?, _left }))
    }

    fn write(&mut self, to: &mut Memory, at: usize, from: &[u8]) -> Result<(), DeviceError> {
        if !from.is_empty() {
            let mut to = view_mut::<u8>(to)?;
            let mut to = to.slice_mut(at..at + from.len());
            self.stream.memcpy_htod(from, &mut to).map_err(|error| self.failure(error))?;
        }
        self.finish()
    }

    fn read(&self, from: &Memory, at: usize, to: &mut [u8]) -> Result<(), DeviceError> {
        if !to.is_empty() {
            let from = view::<u8>(from)?.slice(at..at + to.len());
            self.stream.memcpy_dtoh(&from, to).map_err(|error| self.failure(error))?;
        }
        self.finish()
    }

    fn product(
        &mut self,
        dtype: DType,
        a: Rows<'_>,
        b: Rows<'_>,
        to: &mut Memory,
    ) -> Result<(), DeviceError> {
        match dtype {
            DType::F32 => self.multiply::<f32>(a, b, to),
            DType::F64 => self.multiply::<f64>(a, b, to),
        }
    }

    fn select(
        &mut self,
        scores: &Memory,
        columns: usize,
        first: u32,
        best: &mut [Best],
    ) -> Result<(), DeviceError> {
        let most = best.first().map_or(0, Best::most).min(SEGMENT);
        let (values, places) = self.best_of_segments(scores, columns, best.len(), most)?;
        let a_row = columns.div_ceil(SEGMENT) * most;
        for ((values, places), best) in values.chunks(a_row).zip(places.chunks(a_row)).zip(best) {
            for (&score, &place) in values.iter().zip(places) {
                best.offer(Scored { row: first.saturating_add(place), score });
            }
        }
        Ok(())
    }

    fn compile(&mut self, name: &str, cuda: Option<&str>) -> Result<Code, DeviceError> {
        self.load(name, cuda)
    }

    fn run(&mut self, launch: &Launch<'_>, to: &mut Memory) -> Result<(), DeviceError> {
        self.launch(launch, to)
    }

    fn reaches(&self, memory: &Memory) -> bool {
        let own = self.stream.context().ordinal();
        memory.downcast_ref().is_some_and(|Bytes { values, .. }| values.context().ordinal() == own)
    }

    fn settle(&self) -> Result<(), DeviceError> {
        self.stream.context().synchronize().map_err(failure)
    }
}

impl Drop for Cuda {
    #[allow(unsafe_code)]
    fn drop(&mut self) {
        // On a context that has failed the library cannot take leave, and would panic.
        if self.finish().is_ok() {
            // SAFETY: it is not used afterwards.
            let blas = unsafe { ManuallyDrop::take(&mut self.blas) };
            self.handles.give_back(blas, self.stream.context().clone());
        }
    }
}

/// Memory of a GPU, which is freed first.
struct Bytes {
    values: CudaSlice<u8>,
    _left: Left,
}

/// What is freed goes back to the GPU when somebody waits. An owner does so at its end; for memory that is
/// left after that nobody else would.
struct Left {
    stream: Arc<CudaStream>,
    owner: Weak<()>,
}

impl Drop for Left {
    fn drop(&mut self) {
        if self.owner.strong_count() == 0 {
            // On a context that has failed all is lost.
            let _ = self.stream.synchronize();
        }
    }
}

impl Drop for Bytes {
    fn drop(&mut self) {
        // It is freed next, for which this thread must have the context. An error that was left there
        // comes back instead, once.
        let context = self.values.context();
        let _ = context.bind_to_thread().or_else(|_| context.bind_to_thread());
    }
}

#[allow(unsafe_code)]
fn view<T: Pod>(memory: &Memory) -> Result<CudaView<'_, T>, DeviceError> {
    let Bytes { values, .. } = memory.downcast_ref().ok_or(DeviceError::Stale)?;
    // SAFETY: every pattern of bits is an element, and memory of a GPU is aligned for all of them.
    unsafe { values.transmute(values.len() / size_of::<T>()) }.ok_or(DeviceError::Stale)
}

#[allow(unsafe_code)]
fn view_mut<T: Pod>(memory: &mut Memory) -> Result<CudaViewMut<'_, T>, DeviceError> {
    let Bytes { values, .. } = memory.downcast_mut().ok_or(DeviceError::Stale)?;
    let elements = values.len() / size_of::<T>();
    // SAFETY: as in `view`.
    unsafe { values.transmute_mut(elements) }.ok_or(DeviceError::Stale)
}

/// The context of a GPU that this process shares. Threads that wait for it leave the processor to others.
#[allow(unsafe_code)]
fn context(number: usize) -> Result<Arc<CudaContext>, DriverError> {
    let device = driver::result::device::get(number as i32)?;
    let flags = driver::sys::CUctx_flags::CU_CTX_SCHED_BLOCKING_SYNC as u32;
    // SAFETY: the driver has just given the device. An error means that others use the context, who
    // have chosen how to wait.
    let _ = unsafe { driver::sys::cuDevicePrimaryCtxSetFlags_v2(device, flags) };
    CudaContext::new(number)
}

/// A GPU as the driver lists it.
struct Listed {
    /// Its domain, bus and device.
    slot: [i32; 3],
    /// The digits of its UUID.
    uuid: String,
    number: usize,
}

/// All GPUs that the driver shows this process.
#[allow(unsafe_code)]
fn devices() -> Result<Vec<Listed>, DeviceError> {
    // SAFETY: it loads a library and releases it. Without it, everything else would panic.
    if !unsafe { driver::sys::is_culib_present() } {
        let missing = "libcuda, the driver, is not installed on this host";
        return Err(DeviceError::Missing(missing.into()));
    }
    let none = |error: DriverError| DeviceError::Missing(error.to_string());
    let count = match CudaContext::device_count() {
        Err(DriverError(CUresult::CUDA_ERROR_NO_DEVICE)) => 0,
        count => count.map_err(none)?,
    };
    let listed = |number: i32| {
        let device = driver::result::device::get(number)?;
        // SAFETY: the driver has just given the device.
        let part = |what| unsafe { driver::result::device::get_attribute(device, what) };
        let slot = [
            part(CU_DEVICE_ATTRIBUTE_PCI_DOMAIN_ID)?,
            part(CU_DEVICE_ATTRIBUTE_PCI_BUS_ID)?,
            part(CU_DEVICE_ATTRIBUTE_PCI_DEVICE_ID)?,
        ];
        let uuid = driver::result::device::get_uuid(device)?.bytes;
        let uuid = uuid.iter().map(|byte| format!("{:02x}", *byte as u8)).collect();
        Ok(Listed { slot, uuid, number: number as usize })
    };
    (0..count).map(listed).collect::<Result<_, _>>().map_err(none)
}

fn failure(error: DriverError) -> DeviceError {
    match error.0 as u32 {
        2 => DeviceError::Full { asked: 0 },
        code if STICKY.contains(&code) => DeviceError::lost(error.to_string()),
        _ => DeviceError::Refused(error.to_string()),
    }
}

fn refused(error: &cublas::result::CublasError) -> DeviceError {
    DeviceError::Refused(format!("cuBLAS reported {error}"))
}
