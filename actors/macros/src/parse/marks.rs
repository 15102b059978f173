//! The attributes on methods and parameters that the macro reads, and that the compiler must not see.

use syn::{Attribute, Error, Expr, FnArg, ImplItemFn, LitStr, Result, Token};

#[derive(Default)]
pub(super) struct Marks {
    pub(super) on_start: Option<Attribute>,
    pub(super) on_stop: Option<Attribute>,
    pub(super) internal: Option<Attribute>,
    pub(super) subscriber: Option<Attribute>,
    pub(super) one_way: Option<Attribute>,
    pub(super) stored: Option<Attribute>,
    pub(super) when: Option<Expr>,
    pub(super) serde: Vec<Attribute>,
    /// One entry for each parameter after `self`.
    pub(super) parameters: Vec<ParameterMarks>,
}

pub(super) struct ParameterMarks {
    pub(super) body: Option<Attribute>,
    pub(super) serde: Vec<Attribute>,
}

impl Marks {
    pub(super) fn take_from(function: &mut ImplItemFn, errors: &mut Vec<Error>) -> Self {
        let attributes = &mut function.attrs;
        let [on_start, on_stop, internal, subscriber, one_way, stored] =
            ["on_start", "on_stop", "internal", "subscriber", "one_way", "stored"]
                .map(|name| take_flag(attributes, name, errors));
        let when = take_one(attributes, "when", errors).map(|when| when.parse_args());
        let when = when.and_then(|parsed| parsed.map_err(|error| errors.push(error)).ok());
        let mut parameters = Vec::new();
        for input in &mut function.sig.inputs {
            let FnArg::Typed(parameter) = input else { continue };
            let body = take_flag(&mut parameter.attrs, "body", errors);
            parameters.push(ParameterMarks { body, serde: take(&mut parameter.attrs, "serde") });
        }
        Self {
            on_start,
            on_stop,
            internal,
            subscriber,
            one_way,
            stored,
            when,
            serde: take(attributes, "serde"),
            parameters,
        }
    }

    /// Whether the method is a message that references have no method for.
    pub(super) fn has_no_caller(&self) -> bool {
        self.internal.is_some() || self.subscriber.is_some()
    }

    /// Fails if a function that is no message has a mark of one.
    pub(super) fn refuse_all(&self, why: &str) -> Result<()> {
        if let Some(condition) = &self.when {
            return Err(Error::new_spanned(condition, why));
        }
        self.internal
            .iter()
            .chain(&self.subscriber)
            .chain(&self.one_way)
            .chain(&self.stored)
            .chain(self.of_the_wire())
            .try_for_each(|mark| Err(Error::new_spanned(mark, why)))
    }

    /// Removes the attributes of serde from the parameters. Only attributes that concern names are possible,
    /// since the arguments of `new` are also written as a tuple.
    pub(super) fn accept_aliases_and_defaults(&mut self) -> Result<()> {
        for attribute in self.parameters.iter_mut().flat_map(|marks| marks.serde.drain(..)) {
            attribute.parse_nested_meta(|option| {
                if !option.path.is_ident("alias") && !option.path.is_ident("default") {
                    return Err(
                        option.error("an argument of `new` takes only `alias` and `default`")
                    );
                }
                if option.input.peek(Token![=]) {
                    option.value()?.parse::<LitStr>()?;
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Returns the marks that only matter to a message that is serialised.
    pub(super) fn of_the_wire(&self) -> impl Iterator<Item = &Attribute> {
        let of_parameters =
            self.parameters.iter().flat_map(|marks| marks.body.iter().chain(&marks.serde));
        self.serde.iter().chain(of_parameters)
    }
}

fn take(attributes: &mut Vec<Attribute>, name: &str) -> Vec<Attribute> {
    attributes.extract_if(.., |attribute| attribute.path().is_ident(name)).collect()
}

fn take_one(
    attributes: &mut Vec<Attribute>,
    name: &str,
    errors: &mut Vec<Error>,
) -> Option<Attribute> {
    let mut found = take(attributes, name).into_iter();
    let first = found.next();
    errors.extend(
        found.map(|again| Error::new_spanned(again, format!("`#[{name}]` can be given only once"))),
    );
    first
}

fn take_flag(
    attributes: &mut Vec<Attribute>,
    name: &str,
    errors: &mut Vec<Error>,
) -> Option<Attribute> {
    let flag = take_one(attributes, name, errors)?;
    if flag.meta.require_path_only().is_err() {
        errors.push(Error::new_spanned(&flag, format!("`#[{name}]` takes no arguments")));
    }
    Some(flag)
}
