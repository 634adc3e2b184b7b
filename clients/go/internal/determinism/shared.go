// Finds writes to variables that outlive an instance.

package determinism

import (
	"go/ast"
	"go/types"
	"slices"
)

// Functions of the standard library that change their first argument, and methods that change their
// receiver, by import path.
var changers = map[string]string{
	"sync/atomic":    "Add* And* Or* Store* Swap* CompareAndSwap* *.Add *.And *.Or *.Store *.Swap *.CompareAndSwap",
	"sync":           "Map.*Store Map.*Delete Map.*Swap Map.Clear",
	"math/rand":      "Rand.*",
	"maps":           "Copy Insert DeleteFunc",
	"slices":         "Reverse",
	"bytes":          "Buffer.Write* Buffer.Reset",
	"strings":        "Builder.Write* Builder.Reset",
	"container/list": "List.Push* List.Insert* List.Move* List.Remove",
}

// write is a change of the memory that a path leads to from an expression.
type write struct {
	target ast.Expr
	path   accessPath
}

func (s *search) checkWrites(in *link, node ast.Node, parents []ast.Node) {
	// Every instance sees the same value of what is initialised lazily.
	if slices.ContainsFunc(parents, func(parent ast.Node) bool { return s.calls(parent, "sync", "Once.Do") }) {
		return
	}
	for _, one := range s.writtenBy(node) {
		for _, changed := range s.locate(one.target, one.path, in.function, node.Pos()) {
			if !s.isShared(changed, in.function) {
				continue
			}
			subject := types.ExprString(one.target)
			if changed.variable != s.rootOf(one.target) {
				subject = changed.variable.Name() + " through " + subject
			}
			s.report(in, node.Pos(), "the write to "+subject, changesShared)
		}
	}
}

// isShared is true within a package-level variable. It is also true for what a workflow's own function has
// captured, and for what its receiver refers to, since that function is made once for all instances.
func (s *search) isShared(changed location, in *function) bool {
	if isPackageLevel(changed.variable) {
		return true
	}
	if !s.workflows[in] {
		return false
	}
	if changed.variable == in.signature.Recv() {
		return changed.path.isIndirect()
	}
	return !isDeclaredIn(changed.variable, in.node)
}

// writtenBy returns what a statement or a call changes, without what its operands do.
func (p *program) writtenBy(node ast.Node) []write {
	var writes []write
	switch node := node.(type) {
	case *ast.AssignStmt:
		for _, target := range node.Lhs {
			writes = append(writes, write{target: target})
		}
	case *ast.IncDecStmt:
		writes = append(writes, write{target: node.X})
	case *ast.CallExpr:
		called := p.objectOf(node.Fun)
		importPath := importPathOf(called)
		if p.callsBuiltin(node, "delete", "clear", "copy") || isAmong(called, importPath, changers[importPath]) {
			return p.writtenAsOperand(node, parameterWrite{path: accessPath{dereference}})
		}
		for _, one := range p.parameterWritesOf(p.sourceOf(node.Fun)) {
			writes = append(writes, p.writtenAsOperand(node, one)...)
		}
	}
	return writes
}

// parameterWrite is a write of a function that its caller sees.
type parameterWrite struct {
	// position counts a receiver as the first parameter.
	position int
	path     accessPath
}

// parameterWritesOf returns what a function and those that it calls change through its parameters.
func (p *program) parameterWritesOf(f *function) []parameterWrite {
	if known, ok := p.parameterWrites[f]; ok || f == nil {
		return known
	}
	// This ends a recursion.
	p.parameterWrites[f] = nil

	var parameters []*types.Var
	if receiver := f.signature.Recv(); receiver != nil {
		parameters = append(parameters, receiver)
	}
	parameters = slices.AppendSeq(parameters, f.signature.Params().Variables())

	var writes []parameterWrite
	note := func(changed location) {
		position := slices.Index(parameters, changed.variable)
		isKnown := slices.ContainsFunc(writes, func(known parameterWrite) bool {
			return known.position == position && slices.Equal(known.path, changed.path)
		})
		if position >= 0 && changed.path.isIndirect() && !isKnown {
			writes = append(writes, parameterWrite{position, changed.path})
		}
	}
	ast.Inspect(f.body, func(node ast.Node) bool {
		if node == nil || p.calls(node, "sync", "Once.Do") || p.declaresOtherCode(node) {
			return false
		}
		if p.isMarked(node.Pos()) {
			return true
		}
		for _, one := range p.writtenBy(node) {
			for _, changed := range p.locate(one.target, one.path, f, node.Pos()) {
				note(changed)
			}
		}
		return true
	})
	p.parameterWrites[f] = writes
	return writes
}

// writtenAsOperand turns a write to a parameter into writes to the receiver or the arguments of a call.
func (p *program) writtenAsOperand(call *ast.CallExpr, one parameterWrite) []write {
	position := one.position
	selector, _ := p.withoutTypeArguments(call.Fun).(*ast.SelectorExpr)
	if method := p.info.Selections[selector]; method != nil && method.Kind() == types.MethodVal {
		if position == 0 {
			return []write{{selector.X, pathToReceiver(method, one.path)}}
		}
		position--
	}
	if position >= len(call.Args) {
		return nil
	}

	signature, ok := p.typeOf(call.Fun).Underlying().(*types.Signature)
	isPacked := ok && signature.Variadic() && position == signature.Params().Len()-1 && !call.Ellipsis.IsValid()
	if !isPacked {
		return []write{{call.Args[position], one.path}}
	}
	// The call makes a new slice, with copies of the arguments.
	var writes []write
	if inElement := one.path[1:]; inElement.isIndirect() {
		for _, argument := range call.Args[position:] {
			writes = append(writes, write{argument, inElement})
		}
	}
	return writes
}
