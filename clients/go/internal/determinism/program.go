// The user's packages, and the questions about their syntax and types that several rules ask.

package determinism

import (
	"bytes"
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"strings"
)

type program struct {
	fileSet  *token.FileSet
	info     *types.Info
	packages map[string]*types.Package
	files    []*ast.File
	// functions has the declarations and the literals. A literal comes after the function that contains it.
	functions []*function
	declared  map[*types.Func]*function
	literals  map[*ast.FuncLit]*function
	marked    map[Place]bool
	// These are filled on demand.
	bindings        map[*function][]binding
	parameterWrites map[*function][]parameterWrite
}

// function is a declaration or a literal.
type function struct {
	name      string
	node      ast.Node
	body      *ast.BlockStmt
	signature *types.Signature
	// outer is the function that contains a literal.
	outer *function
}

func newProgram() *program {
	return &program{
		fileSet: token.NewFileSet(),
		info: &types.Info{
			Types:      map[ast.Expr]types.TypeAndValue{},
			Defs:       map[*ast.Ident]types.Object{},
			Uses:       map[*ast.Ident]types.Object{},
			Selections: map[*ast.SelectorExpr]*types.Selection{},
		},
		packages:        map[string]*types.Package{},
		declared:        map[*types.Func]*function{},
		literals:        map[*ast.FuncLit]*function{},
		marked:          map[Place]bool{},
		bindings:        map[*function][]binding{},
		parameterWrites: map[*function][]parameterWrite{},
	}
}

func (p *program) addFunctions(file *ast.File) {
	p.files = append(p.files, file)
	ast.PreorderStack(file, nil, func(node ast.Node, parents []ast.Node) bool {
		switch node := node.(type) {
		case *ast.FuncDecl:
			object, isKnown := p.info.Defs[node.Name].(*types.Func)
			if !isKnown || node.Body == nil {
				return false
			}
			p.declared[object] = &function{name: titleOf(object), node: node, body: node.Body, signature: object.Signature()}
			p.functions = append(p.functions, p.declared[object])
		case *ast.FuncLit:
			signature, isKnown := p.typeOf(node).(*types.Signature)
			if !isKnown {
				return false
			}
			literal := &function{name: "a function literal", node: node, body: node.Body, signature: signature, outer: p.innermost(parents)}
			if literal.outer != nil {
				literal.name += " of " + literal.outer.name
			}
			p.literals[node] = literal
			p.functions = append(p.functions, literal)
		}
		return true
	})
}

// innermost returns the last function among some nodes, or nil.
func (p *program) innermost(parents []ast.Node) *function {
	for _, parent := range slices.Backward(parents) {
		switch parent := parent.(type) {
		case *ast.FuncLit:
			return p.literals[parent]
		case *ast.FuncDecl:
			return p.sourceOf(parent.Name)
		}
	}
	return nil
}

// addMarkers notes the line of each marker, or the line after its comment if that has no code before it.
func (p *program) addMarkers(file *ast.File, source []byte) {
	for _, group := range file.Comments {
		hasMarker := slices.ContainsFunc(group.List, func(comment *ast.Comment) bool {
			return strings.HasPrefix(strings.TrimLeft(comment.Text, "/ "), Marker)
		})
		if !hasMarker {
			continue
		}
		place := p.placeOf(group.End())
		before := bytes.TrimRight(source[:p.fileSet.Position(group.Pos()).Offset], " \t")
		if bytes.HasSuffix(before, []byte("\n")) {
			place.Line++
		}
		p.marked[place] = true
	}
}

func (p *program) isMarked(pos token.Pos) bool { return p.marked[p.placeOf(pos)] }

func (p *program) placeOf(pos token.Pos) Place {
	position := p.fileSet.Position(pos)
	return Place{position.Filename, position.Line}
}

// typeOf never returns nil.
func (p *program) typeOf(expression ast.Expr) types.Type {
	if found := p.info.TypeOf(expression); found != nil {
		return found
	}
	return types.Typ[types.Invalid]
}

// objectOf returns what a name or a selector refers to, or nil. For an instance of something generic,
// that is its declaration.
func (p *program) objectOf(expression ast.Expr) types.Object {
	switch expression := p.withoutTypeArguments(expression).(type) {
	case *ast.SelectorExpr:
		return p.objectOf(expression.Sel)
	case *ast.Ident:
		switch object := p.info.ObjectOf(expression).(type) {
		case *types.Func:
			return object.Origin()
		case *types.Var:
			return object.Origin()
		default:
			return object
		}
	}
	return nil
}

// withoutTypeArguments turns f[T] into f, and x.Method[T] into x.Method. It also removes parentheses.
func (p *program) withoutTypeArguments(expression ast.Expr) ast.Expr {
	switch instance := ast.Unparen(expression).(type) {
	case *ast.IndexListExpr:
		expression = instance.X
	case *ast.IndexExpr:
		if _, ok := p.objectOf(instance.X).(*types.Func); ok {
			expression = instance.X
		}
	}
	return ast.Unparen(expression)
}

// sourceOf returns the own function that an expression names or spells out, or nil.
func (p *program) sourceOf(expression ast.Expr) *function {
	if literal, ok := ast.Unparen(expression).(*ast.FuncLit); ok {
		return p.literals[literal]
	}
	object, _ := p.objectOf(expression).(*types.Func)
	return p.declared[object]
}

// calls reports whether a node is a call of one of some functions. See [isAmong] for the patterns.
func (p *program) calls(node ast.Node, importPath, patterns string) bool {
	call, ok := node.(*ast.CallExpr)
	return ok && isAmong(p.objectOf(call.Fun), importPath, patterns)
}

// callsBuiltin reports whether a node is a call of one of some built-in functions.
func (p *program) callsBuiltin(node ast.Node, names ...string) bool {
	call, ok := node.(*ast.CallExpr)
	if !ok {
		return false
	}
	builtin, ok := p.objectOf(call.Fun).(*types.Builtin)
	return ok && slices.Contains(names, builtin.Name())
}

// rootOf returns the variable that an expression such as a.b[c] is a part of, or nil.
func (p *program) rootOf(expression ast.Expr) *types.Var {
	switch expression := ast.Unparen(expression).(type) {
	case *ast.SelectorExpr:
		if p.info.Selections[expression] != nil {
			return p.rootOf(expression.X)
		}
	case *ast.IndexExpr:
		return p.rootOf(expression.X)
	case *ast.SliceExpr:
		return p.rootOf(expression.X)
	case *ast.StarExpr:
		return p.rootOf(expression.X)
	case *ast.UnaryExpr:
		return p.rootOf(expression.X)
	}
	variable, _ := p.objectOf(expression).(*types.Var)
	return variable
}

// mentions reports whether an object is named anywhere in a node.
func (p *program) mentions(node ast.Node, object types.Object) bool {
	return contains(node, func(inner ast.Node) bool {
		name, ok := inner.(*ast.Ident)
		return ok && object != nil && p.objectOf(name) == object
	})
}

// hasContext reports whether a function takes a workflow's context or uses one, as from a field.
func (p *program) hasContext(f *function) bool {
	isFound := takesContext(f.signature)
	ast.Inspect(f.body, func(node ast.Node) bool {
		if expression, ok := node.(ast.Expr); ok && p.info.Types[expression].IsValue() && isContext(p.typeOf(expression)) {
			isFound = true
		}
		_, isLiteral := node.(*ast.FuncLit)
		return !isFound && !isLiteral
	})
	return isFound
}

func takesContext(signature *types.Signature) bool {
	for parameter := range signature.Params().Variables() {
		if isContext(parameter.Type()) {
			return true
		}
	}
	return false
}

func isContext(t types.Type) bool { return isNamed(t, workflowPath, "Context") }

func isError(t types.Type) bool { return types.Identical(t, types.Universe.Lookup("error").Type()) }

// isNamed reports whether a type is a certain named type, or a pointer to it.
func isNamed(t types.Type, importPath, name string) bool {
	named, ok := withoutPointer(t).(*types.Named)
	return ok && isAmong(named.Obj(), importPath, name)
}

func withoutPointer(t types.Type) types.Type {
	if pointer, ok := types.Unalias(t).(*types.Pointer); ok {
		t = pointer.Elem()
	}
	return types.Unalias(t)
}

// is reports whether a type has a certain kind of underlying type. A type parameter has the kinds
// that its constraint names.
func is[Kind types.Type](t types.Type) bool {
	if parameter, ok := types.Unalias(t).(*types.TypeParam); ok {
		t = parameter.Constraint()
	}
	switch underlying := t.Underlying().(type) {
	case Kind:
		return true
	case *types.Interface:
		for embedded := range underlying.EmbeddedTypes() {
			if is[Kind](embedded) {
				return true
			}
		}
	case *types.Union:
		for term := range underlying.Terms() {
			if is[Kind](term.Type()) {
				return true
			}
		}
	}
	return false
}

// nameOf returns "Func" or "Type.Method".
func nameOf(object types.Object) string {
	if method, ok := object.(*types.Func); ok && method.Signature().Recv() != nil {
		if named, ok := withoutPointer(method.Signature().Recv().Type()).(*types.Named); ok {
			return named.Obj().Name() + "." + object.Name()
		}
	}
	return object.Name()
}

func titleOf(object types.Object) string { return object.Pkg().Name() + "." + nameOf(object) }

func isPackageLevel(object types.Object) bool {
	return object.Pkg() != nil && object.Parent() == object.Pkg().Scope()
}

func isDeclaredIn(object types.Object, node ast.Node) bool {
	return node.Pos() <= object.Pos() && object.Pos() < node.End()
}

func contains(root ast.Node, matches func(ast.Node) bool) bool {
	isFound := false
	ast.Inspect(root, func(node ast.Node) bool {
		isFound = isFound || node != nil && matches(node)
		return !isFound
	})
	return isFound
}

// following returns the statements after one, up to the end of its block.
func following(statement, parent ast.Node) []ast.Stmt {
	var block []ast.Stmt
	switch parent := parent.(type) {
	case *ast.BlockStmt:
		block = parent.List
	case *ast.CaseClause:
		block = parent.Body
	}
	for position, one := range block {
		if one == statement {
			return block[position+1:]
		}
	}
	return nil
}
