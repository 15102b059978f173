//! The options in `#[mobula::actor(..)]`.

use proc_macro2::TokenStream;
use syn::meta::ParseNestedMeta;
use syn::parse::Parser;
use syn::{Error, LitStr, Member, Result};

#[derive(Default)]
pub(crate) struct Options {
    pub(crate) kind: Option<LitStr>,
    /// Present if the messages can leave their node, as those of every actor with a kind can.
    pub(crate) protocol: Option<LitStr>,
    pub(crate) state: State,
    /// Only the methods with `#[stored]` wait for a checkpoint.
    pub(crate) is_periodic: bool,
}

/// What a checkpoint has.
#[derive(Default)]
pub(crate) enum State {
    /// The actor itself, if serde can write and read it.
    #[default]
    Whole,
    Field(Member),
    Nothing,
}

impl Options {
    pub(super) fn parse(tokens: TokenStream, errors: &mut Vec<Error>) -> Self {
        let mut options = Self::default();
        errors.extend(syn::meta::parser(|option| options.set(&option)).parse2(tokens).err());
        if let (Some(kind), None) = (&options.kind, &options.protocol) {
            options.protocol = Some(LitStr::new(&format!("{}/1", kind.value()), kind.span()));
        }
        options
    }

    fn set(&mut self, option: &ParseNestedMeta<'_>) -> Result<()> {
        let name = option.path.get_ident().map_or_default(ToString::to_string);
        let has_state = !matches!(self.state, State::Whole);
        match name.as_str() {
            "kind" if self.kind.is_none() => self.kind = Some(option.value()?.parse()?),
            "protocol" if self.protocol.is_none() => self.protocol = Some(option.value()?.parse()?),
            "state" if !has_state => self.state = State::Field(option.value()?.parse()?),
            "no_checkpoints" if !has_state && !self.is_periodic => self.state = State::Nothing,
            "periodic_checkpoints" if !matches!(self.state, State::Nothing) => {
                self.is_periodic = true;
            }
            "kind" | "protocol" | "state" | "no_checkpoints" | "periodic_checkpoints" => {
                return Err(option.error("this contradicts an earlier option"));
            }
            _ => {
                return Err(option.error(
                    "the options are `kind = \"..\"`, `protocol = \"..\"`, `state = field`, `periodic_checkpoints` and `no_checkpoints`",
                ));
            }
        }
        Ok(())
    }
}
