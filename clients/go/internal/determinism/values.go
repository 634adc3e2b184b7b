// Finds what a call through a function value or an interface can reach, from the assignments in the source.
//
// All values of a struct type count as one, and so do a collection and its elements. Taking every type
// that implements an interface would be simpler. But it would report the real clock in a program that
// gives its workflows another.

package determinism

import (
	"go/ast"
	"go/types"
	"slices"
)

// assignment is a value that a variable, a field, a parameter or a result is given.
type assignment struct {
	value ast.Expr
	// position says which result is meant, if the value is a call with several.
	position int
	// in is nil at the level of a package.
	in *function
}

type assignments map[*types.Var][]assignment

func (p *program) assignments() assignments {
	all := assignments{}
	for _, file := range p.files {
		ast.PreorderStack(file, nil, func(node ast.Node, parents []ast.Node) bool {
			targets, values := p.assignedBy(node, parents)
			for position, target := range targets {
				if target == nil || len(values) == 0 {
					continue
				}
				one := assignment{value: values[0], position: position, in: p.innermost(parents)}
				if len(values) == len(targets) {
					one.value = values[position]
					one.position = 0
				}
				if !p.isMarked(one.value.Pos()) {
					all[target] = append(all[target], one)
				}
			}
			return true
		})
	}
	return all
}

// assignedBy returns a value for each target, or one value with several results. A target may be nil.
func (p *program) assignedBy(node ast.Node, parents []ast.Node) (targets []*types.Var, values []ast.Expr) {
	switch node := node.(type) {
	case *ast.AssignStmt:
		for _, target := range node.Lhs {
			targets = append(targets, p.holderOf(target))
		}
		return targets, node.Rhs
	case *ast.ValueSpec:
		for _, name := range node.Names {
			targets = append(targets, p.holderOf(name))
		}
		return targets, node.Values
	case *ast.RangeStmt:
		return []*types.Var{p.holderOf(node.Value)}, []ast.Expr{node.X}
	case *ast.ReturnStmt:
		return slices.Collect(p.innermost(parents).signature.Results().Variables()), node.Results
	case *ast.CallExpr:
		called := p.sourceOf(node.Fun)
		if called == nil || called.signature.Params().Len() == 0 {
			return nil, nil
		}
		parameters := called.signature.Params()
		for position := range node.Args {
			targets = append(targets, parameters.At(min(position, parameters.Len()-1)))
		}
		return targets, node.Args
	case *ast.CompositeLit:
		fields, ok := withoutPointer(p.typeOf(node)).Underlying().(*types.Struct)
		if !ok {
			return nil, nil
		}
		for position, element := range node.Elts {
			if pair, ok := element.(*ast.KeyValueExpr); ok {
				targets = append(targets, p.holderOf(pair.Key))
			} else {
				targets = append(targets, fields.Field(position).Origin())
			}
			values = append(values, withoutKey(element))
		}
	}
	return targets, values
}

// holderOf returns the variable or field that an expression names or is an element of, or nil.
func (p *program) holderOf(expression ast.Expr) *types.Var {
	if element, ok := ast.Unparen(expression).(*ast.IndexExpr); ok {
		return p.holderOf(element.X)
	}
	variable, _ := p.objectOf(expression).(*types.Var)
	return variable
}

func withoutKey(element ast.Expr) ast.Expr {
	if pair, ok := element.(*ast.KeyValueExpr); ok {
		return pair.Value
	}
	return element
}

// tracer follows a value back to where it was made.
type tracer struct {
	*search
	seen map[*types.Var]bool
	// functions has the names and literals of functions.
	functions []ast.Expr
	// concrete has the types that are no interfaces.
	concrete []types.Type
}

func (s *search) newTracer() *tracer { return &tracer{search: s, seen: map[*types.Var]bool{}} }

func (t *tracer) traceVariable(variable *types.Var) {
	if t.seen[variable] {
		return
	}
	t.seen[variable] = true

	// A helper may get one value from a workflow and another from a step. Only the first matters.
	candidates := t.assigned[variable]
	inWorkflow := slices.DeleteFunc(slices.Clone(candidates), func(one assignment) bool { return !t.reached[one.in] })
	if len(inWorkflow) > 0 {
		candidates = inWorkflow
	}
	for _, one := range candidates {
		t.trace(one.value, one.position)
	}
}

func (t *tracer) trace(expression ast.Expr, position int) {
	expression = ast.Unparen(expression)
	if t.isConsole(expression) {
		return
	}
	made := t.typeOf(expression)
	if results, ok := made.(*types.Tuple); ok && position < results.Len() {
		made = results.At(position).Type()
	}
	if !types.IsInterface(made) {
		t.concrete = append(t.concrete, made)
	}

	switch object := t.objectOf(expression).(type) {
	case *types.Func:
		t.functions = append(t.functions, expression)
		return
	case *types.Var:
		t.traceVariable(object)
		return
	}
	switch expression := expression.(type) {
	case *ast.FuncLit:
		t.functions = append(t.functions, expression)
	case *ast.IndexExpr:
		t.trace(expression.X, 0)
	case *ast.SliceExpr:
		t.trace(expression.X, 0)
	case *ast.TypeAssertExpr:
		t.trace(expression.X, 0)
	case *ast.CompositeLit:
		if !is[*types.Struct](withoutPointer(made)) {
			for _, element := range expression.Elts {
				t.trace(withoutKey(element), 0)
			}
		}
	case *ast.CallExpr:
		if called := t.sourceOf(expression.Fun); called != nil && position < called.signature.Results().Len() {
			t.traceVariable(called.signature.Results().At(position))
		} else if t.info.Types[expression.Fun].IsType() || t.callsBuiltin(expression, "append") {
			for _, argument := range expression.Args {
				t.trace(argument, 0)
			}
		}
	}
}

// implementationsOf returns the methods that the method of an interface can stand for at one place.
func (s *search) implementationsOf(selector *ast.SelectorExpr) []*types.Func {
	selection := s.info.Selections[selector]
	origins := s.newTracer()
	if field := embeddedIn(selection); field != nil {
		origins.traceVariable(field)
	} else {
		origins.trace(selector.X, 0)
	}

	var methods []*types.Func
	for _, concrete := range origins.concrete {
		found, _, _ := types.LookupFieldOrMethod(concrete, true, selection.Obj().Pkg(), selector.Sel.Name)
		if method, ok := found.(*types.Func); ok {
			methods = append(methods, method.Origin())
		}
	}
	return methods
}

// embeddedIn returns the embedded field that a method is promoted from, or nil.
func embeddedIn(selection *types.Selection) *types.Var {
	var field *types.Var
	owner := selection.Recv()
	for _, position := range selection.Index()[:len(selection.Index())-1] {
		fields, ok := withoutPointer(owner).Underlying().(*types.Struct)
		if !ok {
			return nil
		}
		field = fields.Field(position).Origin()
		owner = fields.Field(position).Type()
	}
	return field
}
