//! Reads an `impl` block into a description of its actor.

mod marks;
mod method;
mod options;
mod parameter;
mod types;

use proc_macro2::TokenStream;
use syn::{Error, Ident, ImplItem, ImplItemFn, ItemImpl, Result, Type, Visibility};

use self::marks::Marks;
pub(crate) use self::method::{Answer, Function, Method};
pub(crate) use self::options::{Options, State};
pub(crate) use self::parameter::Parameter;

const ONLY_MESSAGES: &str =
    "only a message can have this: make the method `pub`, and let it take `&mut self`";

pub(crate) struct Actor {
    pub(crate) ty: Type,
    /// The last part of `ty`, from which the generated names are made.
    pub(crate) name: Ident,
    pub(crate) options: Options,
    pub(crate) new: Option<Function>,
    pub(crate) on_start: Option<Function>,
    pub(crate) on_stop: Option<Function>,
    /// Sorted by name (AM-2), with the internal methods last, since serde must not count them.
    pub(crate) methods: Vec<Method>,
}

impl Actor {
    /// Removes the macro's attributes from `block`. Whatever has a mistake is left out of the result (AM-1).
    pub(crate) fn take_from(
        block: &mut ItemImpl,
        options: TokenStream,
        errors: &mut Vec<Error>,
    ) -> Option<Self> {
        let options = Options::parse(options, errors);
        let mut actor = name_of(block).map_err(|error| errors.push(error)).ok().map(|name| Self {
            ty: (*block.self_ty).clone(),
            name,
            options,
            new: None,
            on_start: None,
            on_stop: None,
            methods: Vec::new(),
        });
        for item in &mut block.items {
            let ImplItem::Fn(function) = item else { continue };
            let marks = Marks::take_from(function, errors);
            errors.extend(actor.as_mut().and_then(|actor| actor.add(function, marks).err()));
        }
        let mut actor = actor?;
        actor.methods.sort_by_key(|method| (method.is_internal, method.variant.to_string()));
        Some(actor)
    }

    fn add(&mut self, function: &mut ImplItemFn, marks: Marks) -> Result<()> {
        let is_public = !matches!(function.vis, Visibility::Inherited);
        let has_self = function.sig.receiver().is_some();
        if marks.on_start.is_some() || marks.on_stop.is_some() {
            self.add_hook(function, &marks)
        } else if has_self && (is_public || marks.has_no_caller()) {
            let method = Method::parse(function, marks, &self.ty, &self.options)?;
            self.methods.push(method);
            Ok(())
        } else if function.sig.ident == "new" && !has_self {
            self.add_new(function, marks)
        } else {
            marks.refuse_all(ONLY_MESSAGES)
        }
    }

    fn add_new(&mut self, function: &ImplItemFn, mut marks: Marks) -> Result<()> {
        let new = Function::parse(function, &marks, &self.ty)?;
        let has_names = self.options.kind.is_some() && new.arguments().count() > 1;
        self.new = Some(new);
        if has_names {
            marks.accept_aliases_and_defaults()?;
        }
        marks.refuse_all(ONLY_MESSAGES)
    }

    fn add_hook(&mut self, function: &ImplItemFn, marks: &Marks) -> Result<()> {
        let name = &function.sig.ident;
        marks.refuse_all("a hook is not a message, so it cannot have this")?;
        if function.sig.receiver().is_none()
            || (marks.on_start.is_some() && marks.on_stop.is_some())
        {
            return Err(Error::new_spanned(
                name,
                "a hook takes `&mut self`, and is for either the start or the stop",
            ));
        }
        let hook = Function::parse(function, marks, &self.ty)?;
        let (slot, stray, remedy) = if marks.on_start.is_some() {
            let stray = hook.parameters.iter().any(|it| !matches!(it, Parameter::Context));
            (
                &mut self.on_start,
                stray,
                "`#[on_start]` can only take the context; arguments go to `fn new`",
            )
        } else {
            let stray = hook.arguments().count() > 1;
            (&mut self.on_stop, stray, "`#[on_stop]` can only take an `&Exit` and the context")
        };
        if stray {
            return Err(Error::new_spanned(&function.sig.inputs, remedy));
        }
        match slot.replace(hook) {
            Some(first) => {
                Err(Error::new_spanned(name, format!("`{}` is already this hook", first.name)))
            }
            None => Ok(()),
        }
    }
}

fn name_of(block: &ItemImpl) -> Result<Ident> {
    if let Some((path, _)) = &block.trait_ {
        return Err(Error::new_spanned(
            path,
            "`#[mobula::actor]` belongs on an `impl` block without a trait",
        ));
    }
    if !block.generics.params.is_empty() {
        let message =
            "a generic actor has no one kind of messages: implement the trait `Actor` by hand";
        return Err(Error::new_spanned(&block.generics, message));
    }
    let name = types::last_segment(&block.self_ty).map(|segment| segment.ident.clone());
    name.ok_or_else(|| {
        Error::new_spanned(&block.self_ty, "expected the name of a struct or an enum")
    })
}
