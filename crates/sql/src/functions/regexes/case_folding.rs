//! Measures the work of compiling a regular expression that ignores case.
//!
//! The compiler looks up the other case of each character in a class, before it negates the class. It does so again for
//! each enclosing class, and for both sides of an operator such as `&&`. So `[^,]` is cheap, whereas `[\s\S]` takes a
//! million lookups. Building a class without ignoring case is fast, and tells us its size.

use regex_syntax::ast::{self, Ast, ClassBracketed, ClassSet, ClassSetBinaryOp, ClassSetItem, ClassUnicode};
use regex_syntax::hir::translate::Translator;
use regex_syntax::hir::{Class, ClassUnicodeRange, Hir, HirKind};

use crate::error::{Error, Result};
use crate::running;

/// Returns about how many characters the compiler looks up, or 0 if it will reject the syntax anyway.
pub(super) fn characters(pattern: &str) -> Result<usize> {
    let Ok(tree) = ast::parse::Parser::new().parse(pattern) else { return Ok(0) };
    ast::visit(&tree, CharacterCounter { pattern, characters: 0 })
}

struct CharacterCounter<'p> {
    pattern: &'p str,
    characters: usize,
}

impl CharacterCounter<'_> {
    /// Counts the characters of `set`, or all others if `negated` is set.
    fn add(&mut self, set: ClassSet, negated: bool) -> Result<()> {
        running::check()?;
        let class = Ast::class_bracketed(ClassBracketed { span: *set.span(), negated, kind: set });
        let built = Translator::new().translate(self.pattern, &class);
        if let Ok(HirKind::Class(Class::Unicode(class))) = built.as_ref().map(Hir::kind) {
            self.characters += class.iter().map(ClassUnicodeRange::len).sum::<usize>();
        }
        Ok(())
    }

    fn add_property(&mut self, property: &ClassUnicode) -> Result<()> {
        self.add(ClassSet::Item(ClassSetItem::Unicode(property.clone())), property.is_negated())
    }
}

impl ast::Visitor for CharacterCounter<'_> {
    type Output = usize;
    type Err = Error;

    fn finish(self) -> Result<usize> {
        Ok(self.characters)
    }

    fn visit_pre(&mut self, node: &Ast) -> Result<()> {
        match node {
            Ast::ClassBracketed(class) => self.add(class.kind.clone(), false),
            Ast::ClassUnicode(property) => self.add_property(property),
            _ => Ok(()),
        }
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<()> {
        match item {
            ClassSetItem::Bracketed(class) => self.add(class.kind.clone(), false),
            ClassSetItem::Unicode(property) => self.add_property(property),
            _ => Ok(()),
        }
    }

    fn visit_class_set_binary_op_pre(&mut self, operation: &ClassSetBinaryOp) -> Result<()> {
        self.add((*operation.lhs).clone(), false)?;
        self.add((*operation.rhs).clone(), false)
    }
}
