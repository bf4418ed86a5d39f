//! The Go, TypeScript and Python SDKs, which `piko plugin new` vendors so that a project matches this build.

/// Paths and contents of files, relative to a project's `sdk/`.
pub(super) type Files = &'static [(&'static str, &'static [u8])];

macro_rules! sdk {
    ($dir:literal: $($path:literal),*) => {
        &[
            ("wit/plugin.wit", include_bytes!("../../../wit/0.2/plugin.wit")),
            $(($path, include_bytes!(concat!("../../../plugins/", $dir, "/", $path)))),*
        ]
    };
}

pub(super) const GO: Files = sdk! { "sdk-go":
    "body.go", "cmd/piko-build/main.go", "cmd/piko-build/wrapper.LICENSE", "cmd/piko-build/wrapper.wasm",
    "crypto.go", "errors.go", "exports_wasip1.go", "fetch.go", "framing.go", "internal/abi/collect.go",
    "go.mod", "handle.go", "headers.go", "http.go", "internal/abi/imports_other.go",
    "internal/abi/imports_wasip1.go", "internal/abi/memory.go", "internal/abi/realloc_wasip1.go",
    "node.go", "plugin.go", "store.go"
};

pub(super) const TYPESCRIPT: Files = sdk! { "sdk-typescript":
    "body.ts", "build.mjs", "component.ts", "crypto.ts", "crypto/curves.ts", "crypto/encoding.ts",
    "crypto/host.ts", "crypto/key.ts", "crypto/no-random.ts", "crypto/private-key.ts", "crypto/public-key.ts",
    "crypto/rsa.ts", "crypto/rsa-fallback.ts", "crypto/aes.ts", "crypto/hkdf.ts", "crypto/secret-key.ts",
    "errors.ts", "host.d.ts", "http.ts", "index.ts", "node.ts", "plugin.ts",
    "engine.ts", "framing.ts", "heap.ts", "values.ts"
};

pub(super) const PYTHON: Files = sdk! { "sdk-python":
    "patch_runtime.py", "piko/_framing.py",
    "piko/__init__.py", "piko/_body.py", "piko/_component.py", "piko/_errors.py", "piko/_http.py",
    "piko/_loader.py", "piko/_node.py", "piko/_plugin.py", "piko/_pyjwt.py", "piko/_stdlib.py",
    "piko/_values.py", "piko/cache.py", "piko/crypto.py", "piko/kv.py", "piko/log.py", "piko/py.typed"
};

#[derive(Clone, Copy, clap::ValueEnum)]
pub(super) enum Lang {
    Rust,
    Go,
    #[value(alias = "typescript")]
    Ts,
    #[value(alias = "javascript")]
    Js,
    Python,
    C,
}
