//! What NVIDIA's libraries demand of the programs that use them, as the emulated libraries enforce
//! it.

use cudarc::driver::sys::CUresult::{CUDA_ERROR_ILLEGAL_ADDRESS, CUDA_ERROR_OUT_OF_MEMORY};
use emulated_gpus::{emulate, uuids};

use super::*;
use crate::device::Queue;

#[test]
fn kernels_are_compiled_from_their_sources() {
    for (code, source, entry) in [
        (KERNEL, include_str!("select.cu"), ".entry select_best"),
        (include_str!("relu.ptx"), include_str!("relu.cu"), ".entry relu"),
    ] {
        let quoted = code.lines().map_while(|line| line.strip_prefix("//|"));
        let source = source.lines().map(str::trim_start);
        assert!(quoted.map(str::trim_start).eq(source), "run compile.py");
        assert!(code.contains(entry) && code.contains(".version 8.0\n.target sm_70"));
    }
}

#[test]
fn errors_that_poison_a_context_lose_the_device() {
    assert!(STICKY.contains(&(CUDA_ERROR_ILLEGAL_ADDRESS as u32)));
    assert!(!STICKY.contains(&(CUDA_ERROR_OUT_OF_MEMORY as u32)));
    // The last code has no name, and stays all the same.
    for code in STICKY.into_iter().chain([999]) {
        emulate(&[("ERROR_CODE", &code.to_string())], || assert_loses_the_device(code));
    }
}

/// The driver's first GPU is in the last slot.
#[test]
fn gpus_are_those_that_the_driver_shows_in_the_order_of_their_addresses() {
    let (visible, order) = ("CUDA_VISIBLE_DEVICES", "CUDA_DEVICE_ORDER");
    let mixed = ("EMULATED_HOST", "mixed");
    let instance = "MIG-a1a1a1a1-a1a1";
    for (variables, expected) in [
        (&[][..], "10"),
        (&[(visible, "0")], "0"),
        (&[(visible, "0,1")], "10"),
        (&[(visible, "0"), (order, "PCI_BUS_ID")], "1"),
        (&[(visible, "GPU-a1a1")], "1"),
        (&[(visible, "-1")], ""),
        // One GPU is too old, one cannot be asked, and one has two instances.
        (&[mixed], "01"),
        (&[mixed, (visible, instance)], "1"),
    ] {
        emulate(variables, || assert_gpus(expected));
    }
}

/// A kernel that writes to this address, in PTX.
fn writes_to(address: &str) -> String {
    format!(
        ".visible .entry writes(\n.param .u64 to,\n.param .u32 rows,\n.param .u32 columns\n)\n{{\n\
             .reg .b64 %rd<3>;\nld.param.u64 %rd2, [to];\nmov.u64 %rd1, {address};\n\
             st.global.u32 [%rd1], 1065353216;\nret;\n}}\n"
    )
}

fn run(gpu: &mut Cuda, code: &Code, to: &mut Memory) {
    let launch = Launch { code, from: &[], shape: [1, 1], cpu: &|_, _| () };
    gpu.run(&launch, to).unwrap();
}

fn free_bytes(ordinal: usize) -> u64 {
    gpus().unwrap()[ordinal].free_bytes
}

fn assert_loses_the_device(code: u32) {
    let mut gpu = Cuda::open(0).unwrap();
    let source = format!(".version 8.0\n.target sm_70\n{}", writes_to(&code.to_string()));
    let kernel = gpu.compile("writes", Some(&source)).unwrap();
    let mut memory = gpu.allocate(4).unwrap();
    run(&mut gpu, &kernel, &mut memory);
    let lost = gpu.read(&memory, 0, &mut [0; 4]);
    assert!(matches!(lost, Err(DeviceError::Lost(_))), "{code}: {lost:?}");
}

/// `expected` lists the GPUs by the driver's numbers.
fn assert_gpus(expected: &str) {
    let uuids = uuids();
    let number = |gpu: &Gpu| uuids.iter().position(|uuid| *uuid == gpu.uuid).unwrap();
    let numbers: Vec<usize> = gpus().unwrap().iter().map(number).collect();
    let found: String = numbers.iter().map(usize::to_string).collect();
    assert_eq!(found, expected);
    let is_divided = uuids[0].starts_with("MIG");
    for ordinal in 0..numbers.len() {
        let before = free_bytes(ordinal);
        match Cuda::open(ordinal as u32) {
            Ok(_gpu) => assert!(free_bytes(ordinal) < before, "it is another one"),
            Err(error) => {
                // A process has one instance.
                assert!(is_divided && ordinal > 0 && error.to_string().contains("MIG"), "{error}");
            }
        }
    }
    let none = Cuda::open(numbers.len() as u32).unwrap_err();
    assert!(matches!(none, DeviceError::Missing(_)), "{none}");
}

#[test]
fn an_actor_can_have_all_memory_that_is_offered() {
    emulate(&[], || {
        for (ordinal, gpu) in (0..).zip(gpus().unwrap()) {
            let device = Box::new(Cuda::open(ordinal).unwrap());
            let mut queue = Queue::new(device, gpu.vram_bytes);
            queue.zeros::<f32>([1, gpu.vram_bytes as usize / 4]).unwrap();
        }
    });
}

/// The text of this compiler is too new for the driver.
#[test]
fn kernels_are_compiled_for_the_gpu_that_runs_them() {
    emulate(&[], || {
        let code = writes_to("%rd2");
        let source: String = code.lines().map(|line| format!("//|{line}\n")).collect();
        for ordinal in 0..2 {
            let mut gpu = Cuda::open(ordinal).unwrap();
            let kernel = gpu.compile("writes", Some(&source)).unwrap();
            let (mut memory, mut found) = (gpu.allocate(4).unwrap(), [0; 4]);
            run(&mut gpu, &kernel, &mut memory);
            gpu.read(&memory, 0, &mut found).unwrap();
            assert_eq!(f32::from_le_bytes(found), 1.0);
        }
    });
}

#[test]
fn a_kernel_that_is_dropped_still_runs() {
    emulate(&[], || {
        let mut gpu = Cuda::open(0).unwrap();
        let source = format!(".version 8.0\n.target sm_70\n{}", writes_to("%rd2"));
        let kernel = gpu.compile("writes", Some(&source)).unwrap();
        let (mut memory, mut found) = (gpu.allocate(4).unwrap(), [0; 4]);
        run(&mut gpu, &kernel, &mut memory);
        drop(kernel);
        gpu.read(&memory, 0, &mut found).unwrap();
        assert_eq!(f32::from_le_bytes(found), 1.0);
    });
}

/// DV-2: others keep the context.
#[test]
fn memory_that_outlives_its_queue_is_free_when_it_is_dropped() {
    emulate(&[], || {
        let _other = Cuda::open(0).unwrap();
        drop(Cuda::open(0).unwrap());
        let before = free_bytes(0);
        let mut gpu = Cuda::open(0).unwrap();
        let memory = gpu.allocate(1 << 20).unwrap();
        drop(gpu);
        assert!(free_bytes(0) < before);
        drop(memory);
        assert_eq!(free_bytes(0), before);
    });
}

/// What another one has freed shows once somebody has waited for it.
#[test]
fn an_actor_that_ends_does_not_wait_for_the_others() {
    emulate(&[], || {
        let (ending, mut other) = (Cuda::open(0).unwrap(), Cuda::open(0).unwrap());
        drop(other.allocate(1 << 20).unwrap());
        let before = free_bytes(0);
        drop(ending);
        assert_eq!(free_bytes(0), before);
        other.finish().unwrap();
        assert_eq!(free_bytes(0), before + (1 << 20));
    });
}
